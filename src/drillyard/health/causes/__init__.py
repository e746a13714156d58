"""Diagnoses why a cluster is unhealthy. `catalogue` lists all known causes, and `search` picks the root cause."""
