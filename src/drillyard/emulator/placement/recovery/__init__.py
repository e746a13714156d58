"""Unsafe recovery: regions that lost their quorum for good serve again, with whatever their survivors have."""
