"""Collects the `Survey` that the rules in `health/findings/` read."""
