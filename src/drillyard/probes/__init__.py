"""Questions to the members, turned into readings. What the answers mean is for the judge."""

from drillyard.probes.prober import Prober

__all__ = ["Prober"]
