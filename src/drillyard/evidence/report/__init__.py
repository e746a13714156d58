"""Renders the HTML report in an evidence bundle. This package does no I/O."""
