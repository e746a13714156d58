"""Simulated transactions: the shipped store code and models of real clients on virtual time, from one seed."""
