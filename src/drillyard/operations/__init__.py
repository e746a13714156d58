"""Cluster operations behind the CLI and the Python API: start, verify, scale, reset, repair and stop a cluster."""
