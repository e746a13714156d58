"""Observing a deployment: one picture, a wait for one, or a watch without end."""
