"""Clients for PD and TiKV: HTTP and gRPC APIs, RawKV, transactions and garbage collection."""
