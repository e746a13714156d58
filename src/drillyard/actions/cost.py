"""What an action takes away, and the view of the cluster from which that is predicted."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

from drillyard import released

if TYPE_CHECKING:
    from drillyard.access import ClusterAccess
    from drillyard.health.survivability import Survivability
    from drillyard.model.observation import Observation
    from drillyard.model.topology import Role

ANSWER_S = (1.0, 2.5)  # for each answer: in a first observation, and in a second if the first left something unknown


@dataclass(frozen=True, slots=True)
class ActionCost:
    """The loss that the action causes while it lasts, or for good."""

    members: tuple[str, ...] = ()  # that serve nobody meanwhile
    breaks_quorum: bool = False
    is_final: bool = False  # it cannot be undone
    lowers_redundancy: bool = False  # for good
    is_unknown: bool = False  # the cluster does not answer what is needed to predict it
    is_in_turn: bool = False  # the members are away one at a time
    may_stop_writes: bool = False  # until it is undone

    @property
    def needs_consent(self) -> bool:
        return bool(self.warnings)

    @property
    def warnings(self) -> tuple[str, ...]:
        """Why it needs consent."""
        sentences = (
            (self.breaks_quorum, "It costs a quorum: clients will lose service."),
            (self.is_unknown, "Its cost is not known: a part of the cluster does not answer."),
            (self.lowers_redundancy, "It lowers redundancy for good."),
            (self.may_stop_writes, "A wrong value can stop writes at once."),
            (self.is_final, "It cannot be undone."),
        )
        return tuple(sentence for holds, sentence in sentences if holds)

    @property
    def text(self) -> str:
        when = "one after the other" if self.is_in_turn else "meanwhile"
        away = (f"{', '.join(self.members)} will not serve {when}.",) if self.members else ()
        return " ".join((*away, *self.warnings)) or "It takes nothing away from clients."


async def observe(cluster: ClusterAccess, *roles: Role) -> tuple[Observation, Survivability]:
    """With more patience if it is not known at first which members of these roles may fail."""
    from drillyard.health.survivability import survivability_of

    for timeout_s in ANSWER_S:
        seen = await cluster.observe(timeout_s)
        found = survivability_of(seen)
        if all(found.is_known(role) for role in roles):
            break
    return seen, found


async def loss_of(cluster: ClusterAccess, member: str) -> ActionCost:
    """The cost of being without a member for a while."""
    one = cluster.member(member)
    if not one.running or one.paused:
        return ActionCost()
    _, found = await observe(cluster, one.role)
    is_critical = any(loss.member == member for loss in found.of(one.role).critical)
    return ActionCost((member,), breaks_quorum=is_critical, is_unknown=not is_critical and not found.is_known(one.role))


released.add_old_names(globals())
