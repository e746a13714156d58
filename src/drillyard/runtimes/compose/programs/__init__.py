"""Programs for side containers. Each is passed to `python3 -c` as text, so it imports the standard library only."""
