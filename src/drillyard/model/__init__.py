"""Data types shared by all other packages: topologies, members, deployments, observations and tape events.

This package does no I/O.
"""
