"""Runtimes start, stop and inspect clusters: local, Compose, Kubernetes, virtual or attached (externally managed)."""
