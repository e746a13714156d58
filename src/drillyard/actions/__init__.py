"""The actions that operators can take on a cluster, and the executor that validates, authorises and records them."""
