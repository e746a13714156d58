"""Unsafe recovery: restores regions that have permanently lost quorum, using the data on their surviving replicas."""
