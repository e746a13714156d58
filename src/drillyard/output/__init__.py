"""Formats results as terminal text and as JSON, for the command line and the dashboard."""
