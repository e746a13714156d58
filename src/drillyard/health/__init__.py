"""Evaluates observations of a cluster: health checks, failure tolerance, incidents, outages and root causes.

The `probes` package collects the observations. This package does no I/O.
"""
