"""Data types for network faults between members and for their measured effect."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass

CLIENTS = "clients"  # link endpoint that stands for every process outside the cluster
# A link endpoint that stands for every connection to a member's client port, whatever its source.
CLIENT_PORT = "client-port"

LinkDirection = tuple[str, str]  # (source, destination)


@dataclass(frozen=True, slots=True)
class LinkCondition:
    """The delay, packet loss or partition applied to one direction of a link."""

    delay_ms: float = 0.0
    jitter_ms: float = 0.0  # maximum random delay added to `delay_ms`
    loss: float = 0.0  # fraction of packets dropped
    is_cut: bool = False

    def combined(self, other: LinkCondition) -> LinkCondition:
        """Return the combined effect of applying both conditions in series."""
        if self.is_cut or other.is_cut:
            return LinkCondition(is_cut=True)
        loss = self.loss + other.loss - self.loss * other.loss
        return LinkCondition(self.delay_ms + other.delay_ms, self.jitter_ms + other.jitter_ms, loss)


Conditions = Mapping[LinkDirection, LinkCondition]


@dataclass(frozen=True, slots=True)
class LinkStats:
    """Traffic statistics for a link since its conditions last changed."""

    longest_wait_ms: float = 0.0
    packets: int = 0
    lost: int = 0

    @classmethod
    def aggregate(cls, parts: Iterable[Mapping[str, float]]) -> LinkStats:
        """Aggregate several measurements, each given as a mapping with this class's field names."""
        listed = list(parts)
        packets, lost = (int(sum(part[name] for part in listed)) for name in ("packets", "lost"))
        return cls(max((part["longest_wait_ms"] for part in listed), default=0.0), packets, lost)
