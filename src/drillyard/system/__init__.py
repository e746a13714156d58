"""This machine: its clock, processes, lock files and ports, and small servers on loopback."""
