"""Operators (the agents, programs and people that drills grade) and the session through which they work."""
