"""What an operator sees of a cluster during a trial: real servers on an ordinary machine.

The members' own files keep every detail for the person who debugs a cluster. These modules rewrite only what is read.
"""
