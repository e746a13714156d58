"""Compares the findings with the true causes of the `oncall` incidents."""
