"""Fault injection: break a running cluster on purpose, measure the effect, and undo the damage.

Callers use `inject`, which records each fault in the `ledger`. A background process, the fault `guard`, reads the
ledger and injects and undoes the faults. `kinds` lists the available fault kinds.
"""
