"""Measures the built-in operators on shifts and episodes, and generates the tables of docs/internals/shifts.md."""
