"""The one table of actions on a cluster, and the executor that checks, allows and records them."""
