"""Integrations with other tools: the pytest plugin, and drills as tasks for Inspect and Harbor."""
