"""Generates shifts: long trials in which one operator handles many overlapping events."""
