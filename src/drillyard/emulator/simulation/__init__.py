"""Deterministic simulation: runs the emulator's core logic on virtual time, driven by a single seed.

Apart from `__main__`, this package does no I/O.
"""
