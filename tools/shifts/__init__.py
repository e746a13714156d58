"""Measures the built-in operators on shifts and episodes, and generates their tables in docs/internals/results.md."""
