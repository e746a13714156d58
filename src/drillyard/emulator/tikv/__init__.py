"""The emulated TiKV server.

This package is the I/O layer around the `store` package. It adds disk storage, a PD client, the gRPC services and the
HTTP status server.
"""
