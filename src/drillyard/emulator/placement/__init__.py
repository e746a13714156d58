"""Core logic of the emulated PD: the replicated state and the leader's scheduling decisions.

This package does no I/O. Start reading at `coordinator`. The docstring of the `placement` module gives a reading
order for the scheduling code. In this package, "operator" always means a PD scheduling operator: a sequence of steps
that changes one region.
"""
