"""Membership rules for PD's own Raft group: which members may join or leave, and which should lead.

As in etcd, a membership change must leave a quorum of active members. An unreachable member can always be removed. A
new member needs a unique name and peer URL. A removed id is never reused, and a member that has lost its data must
join as a new member. Error messages follow the real PD.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from urllib.parse import urlsplit

from msgspec import Struct

from drillyard.wire import drillpb

UNHEALTHY = "etcdserver: unhealthy cluster"
NOT_ENOUGH_MEMBERS = "etcdserver: re-configuration failed due to not enough started members"
NO_MEMBER = "etcdserver: member not found"
SAME_ADDRESS = "etcdserver: Peer URLs already exists"
SAME_NAME = "missing data or join a duplicated pd"
REMOVED = "this member was removed from the cluster"
INCOMPLETE_MEMBER = "a joining member needs an id, a name, and peer URLs with a scheme, host and port"


class Membership(Struct, frozen=True):
    """The leader's view of PD's Raft group. `active` holds the responsive voters, including the leader."""

    voters: frozenset[int]
    active: frozenset[int]
    leader: int

    @property
    def quorum(self) -> int:
        return len(self.voters) // 2 + 1


def find_removal_error(membership: Membership, member_id: int) -> str:
    """Return an error message if the member cannot be removed now, or an empty string if it can."""
    if member_id not in membership.voters:
        return NO_MEMBER
    if len(membership.voters) == 1:
        return NOT_ENOUGH_MEMBERS
    if member_id not in membership.active:
        return ""
    return UNHEALTHY if len(membership.active) - 1 < 1 + (len(membership.voters) - 1) // 2 else ""


def find_join_error(membership: Membership, new: drillpb.PdMember, known: Iterable[drillpb.PdMember]) -> str:
    """Return the reason why the member `new` cannot join now.

    Return an empty string if it can join or has already joined.
    """
    if not (new.id and new.name and new.peer_urls and all(map(_is_url, new.peer_urls))):
        return INCOMPLETE_MEMBER  # such a member could never respond, but would still count towards the quorum
    for member in known:
        if member.id == new.id and member.incarnation == new.incarnation:
            return ""
        if member.id == new.id or member.name == new.name:
            return SAME_NAME
        if set(member.peer_urls) & set(new.peer_urls):
            return SAME_ADDRESS
    return UNHEALTHY if membership.active < membership.voters else ""


def _is_url(text: str) -> bool:
    try:
        url = urlsplit(text)
        return url.scheme in ("http", "https") and bool(url.hostname) and url.port is not None
    except ValueError:
        return False


def find_preferred_leader(priorities: Mapping[int, int], membership: Membership) -> int:
    """Return the id of the member that should take over as PD leader, or 0 to keep the current leader.

    The active member with the highest leader priority takes over if its priority exceeds the current leader's.
    """
    best = max(sorted(membership.active), key=lambda member_id: priorities.get(member_id, 0))
    return best if priorities.get(best, 0) > priorities.get(membership.leader, 0) else 0
