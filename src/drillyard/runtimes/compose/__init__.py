"""Runtime that runs members as containers in a Docker Compose project."""
