"""The keys of the cluster state that a trial records, such as {"member.tikv1": "running"}.

`keys` is the table, `entry` has the types of its entries, and `lookup` finds the entry for a string.
"""
