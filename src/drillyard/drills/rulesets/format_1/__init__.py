"""The first drill files and tapes. They extend `incident`, but get alerts from the watcher and need no resolution."""
