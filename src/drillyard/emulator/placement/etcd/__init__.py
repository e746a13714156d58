"""Emulates PD's embedded etcd: the MVCC key store, KV requests, leases and watches. This package does no I/O."""
