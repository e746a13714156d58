"""Generates episodes: short trials with one or two events of a shift, which end once their outcome is decided."""
