"""Queries cluster members and records the responses as readings, which the `health` package evaluates."""
