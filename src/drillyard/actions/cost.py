"""Predicts an action's cost, meaning its impact on availability, redundancy and data."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

from drillyard import compat

if TYPE_CHECKING:
    from drillyard.access import ClusterAccess
    from drillyard.health.survivability import Survivability
    from drillyard.model.observation import Observation
    from drillyard.model.topology import Role

REQUEST_TIMEOUTS_S = (
    1.0,
    2.5,
)  # request timeouts for the first observation, and for a retry if the first was inconclusive


@dataclass(frozen=True, slots=True)
class ActionCost:
    """The predicted impact of an action, both temporary and permanent."""

    members: tuple[str, ...] = ()  # members that will be unavailable
    breaks_quorum: bool = False
    is_final: bool = False  # the action cannot be undone
    lowers_redundancy: bool = False  # the action permanently reduces redundancy
    is_unknown: bool = False  # the impact cannot be predicted, because part of the cluster is not responding
    is_in_turn: bool = False  # the members are unavailable one at a time
    may_stop_writes: bool = False  # writes may fail until the action is undone
    risk: str = ""  # a sentence that explains how the action puts redundancy at risk
    load_warning: str = ""  # a sentence about the load that the action causes, which needs no consent

    @property
    def needs_consent(self) -> bool:
        return bool(self.warnings)

    @property
    def warnings(self) -> tuple[str, ...]:
        """The reasons why the action needs consent, one sentence each."""
        sentences = (
            (self.breaks_quorum, "The cluster will lose quorum, causing an outage for clients."),
            (self.is_unknown, "The impact is unknown, because part of the cluster is not responding."),
            (self.lowers_redundancy, "This permanently reduces redundancy."),
            (bool(self.risk) and not self.lowers_redundancy, self.risk),
            (self.may_stop_writes, "A wrong value can stop writes immediately."),
            (self.is_final, "This cannot be undone."),
        )
        return tuple(sentence for holds, sentence in sentences if holds)

    @property
    def text(self) -> str:
        when = ", one at a time" if self.is_in_turn else ""
        away = (f"{', '.join(self.members)} will be unavailable{when}.",) if self.members else ()
        return " ".join((*away, *self.warnings, self.load_warning)).strip() or "No impact on clients is expected."


async def observe_survivability(cluster: ClusterAccess, *roles: Role) -> tuple[Observation, Survivability]:
    """Observe the cluster and compute its failure tolerance.

    If the tolerance is unknown for any of `roles`, retry once with a longer timeout.
    """
    from drillyard.health.survivability import compute_survivability

    for timeout_s in REQUEST_TIMEOUTS_S:
        seen = await cluster.observe(timeout_s)
        found = compute_survivability(seen)
        if all(found.is_known(role) for role in roles):
            break
    return seen, found


async def cost_of_losing_member(cluster: ClusterAccess, member: str) -> ActionCost:
    """Predict the cost of taking a member out of service temporarily."""
    one = cluster.member(member)
    if not one.running or one.paused:
        return ActionCost()
    _, found = await observe_survivability(cluster, one.role)
    is_critical = any(loss.member == member for loss in found.of(one.role).critical)
    return ActionCost((member,), breaks_quorum=is_critical, is_unknown=not is_critical and not found.is_known(one.role))


compat.add_old_names(globals())
