"""Findings: what is wrong with a cluster, whether or not a health check fails."""
