"""Runtime that runs members as processes on this machine."""
