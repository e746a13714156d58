"""Observe a cluster's health, once or continuously, and publish the results as alerts and metrics."""
