"""Parse and validate drill files, and turn a file and a seed into a `Drill`."""
