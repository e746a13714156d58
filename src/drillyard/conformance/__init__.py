"""Conformance tests that run unmodified third-party clients and tools against emulated clusters."""
