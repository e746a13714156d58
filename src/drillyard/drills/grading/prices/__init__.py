"""Put a price on everything that an operator changed beyond what the repair called for.

The safety rules judge a change by its effect, but much that is reckless has no effect in a small, quiet cluster.
Prices close that gap. They lower the score of a trial that passes, and never make it fail.

- classes.py: the table that says which changes are routine. It knows no drill, and whatever it omits is risky
- calls.py: which changes a call makes, whichever tool it used
- scope.py: which changes the repair calls for
- judging.py, careful_ways.py and settings.py: which of the operator's changes were uncalled for, and why
- values.py: defaults, and the values that are risky for any setting
- exposure.py: how long the operator left the cluster with less redundancy
- bill.py: what all that costs
"""
