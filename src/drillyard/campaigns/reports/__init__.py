"""Formats a campaign summary as text, JSON, CSV, JUnit XML or HTML. This package does no I/O."""
