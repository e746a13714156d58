"""Drills as tasks of Harbor: `tasks` writes them, and `container` runs in them."""
