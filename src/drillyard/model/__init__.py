"""PURE: the values that all other packages share: topology, members, deployments, observations."""
