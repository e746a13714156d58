"""Formats results as terminal text and as JSON, for the command line, the dashboard and the pytest plugin."""
