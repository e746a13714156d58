"""Core of an emulated TiKV store: its region replicas, their Raft commands, and MVCC transactions.

This package does no I/O. Start reading in the `store` module.
"""
