"""The compose runtime: members are containers of one Compose project."""
