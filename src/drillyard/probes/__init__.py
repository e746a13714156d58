"""Queries cluster members and records each result as a `Reading` for the `health` package to evaluate."""
