"""Exports drills as Harbor tasks. `tasks` generates the files, and `container` runs inside the task containers."""
