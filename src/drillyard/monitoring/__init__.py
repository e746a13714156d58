"""Generates Prometheus and Grafana configuration for monitoring a cluster. This package does no I/O."""
