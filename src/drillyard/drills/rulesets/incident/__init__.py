"""Drill files of format 2: one incident or change request, which the operator closes with a resolution."""
