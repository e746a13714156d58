"""Runs one trial: sets up the cluster, injects the faults, alerts the operator and records the tape."""
