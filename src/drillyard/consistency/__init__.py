"""Checks client histories for linearizability and strict serializability. This package does no I/O."""
