"""Programs that run in sidecars. They are sent as source text, so they may import only the standard library."""
