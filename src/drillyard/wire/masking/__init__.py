"""Rewrites the emulator's text as real servers on an ordinary machine would have written it.

Both halves need this in a trial: Drillyard masks what an operator reads through it, and an emulated member masks the
log lines that it serves itself. A `role` is "pd" or "tikv".
"""
