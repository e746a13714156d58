"""Runtime for externally managed clusters, whose members are discovered through PD."""
