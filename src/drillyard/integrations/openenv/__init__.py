"""Serves `AsyncEnvironment` over OpenEnv's WebSocket protocol. Start with `server.py`."""
