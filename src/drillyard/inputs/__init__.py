"""Where users' files and words come in."""
