"""Fixtures and helpers that tests in more than one folder use."""
