"""Lets a trainer drive a trial one call at a time. Start with `environment.py`."""
