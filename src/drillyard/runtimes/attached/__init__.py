"""Clusters that run elsewhere, known by their PD."""
