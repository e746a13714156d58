"""Runs operators that are separate programs, optionally in a sandbox."""
