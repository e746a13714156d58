"""Benchmarks that produce the performance figures in the README and the manual. Run them with `./yard bench`.

They measure clusters as a user would, through the command line and client libraries.
"""
