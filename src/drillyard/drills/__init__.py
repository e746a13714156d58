"""Drills: incident scenarios that are run against a cluster to grade its operator."""
