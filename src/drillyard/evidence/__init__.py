"""Evidence bundles: a cluster's logs, state and HTML report, saved for debugging before the cluster is removed."""
