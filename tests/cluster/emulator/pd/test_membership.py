"""Tests the rules for adding and removing PD members and for choosing the preferred leader."""

from __future__ import annotations

import asyncio
from collections.abc import Collection

import pytest

from drillyard.emulator.host.logs import open_log
from drillyard.emulator.pd.member import PdMember, PdMemberIdentity
from drillyard.emulator.placement.membership import (
    INCOMPLETE_MEMBER,
    NO_MEMBER,
    NOT_ENOUGH_MEMBERS,
    SAME_ADDRESS,
    SAME_NAME,
    UNHEALTHY,
    Membership,
    find_join_error,
    find_preferred_leader,
    find_removal_error,
)
from drillyard.wire import drillpb
from drillyard.wire.rpc import RpcError, Status


def roll(voters: str, active: str) -> Membership:
    return Membership(frozenset(map(int, voters)), frozenset(map(int, active)), int(active[0]))


@pytest.mark.parametrize(
    ("voters", "active", "member", "mistake"),
    [
        ("123", "123", 3, ""),
        ("123", "123", 1, ""),  # the leader itself
        ("123", "12", 3, ""),  # an unreachable member
        ("123", "12", 2, UNHEALTHY),  # would leave only one of two members reachable
        ("123", "123", 4, NO_MEMBER),
        ("12", "12", 2, ""),
        ("12", "12", 1, ""),
        ("1", "1", 1, NOT_ENOUGH_MEMBERS),
        ("12345", "123", 4, ""),
        ("12345", "123", 3, UNHEALTHY),
        ("12345", "1234", 4, ""),
    ],
)
def test_a_removal_leaves_a_quorum(voters: str, active: str, member: int, mistake: str) -> None:
    assert find_removal_error(roll(voters, active), member) == mistake


KNOWN = [
    drillpb.PdMember(id=member, name=f"pd{member}", peer_urls=[f"http://h:{member}"], incarnation=member)
    for member in (1, 2, 3)
]


@pytest.mark.parametrize(
    ("new", "active", "mistake"),
    [
        (drillpb.PdMember(id=4, name="pd4", peer_urls=["http://h:4"]), "123", ""),
        (drillpb.PdMember(id=4, name="pd4", peer_urls=["http://h:4"]), "12", UNHEALTHY),
        (drillpb.PdMember(name="pd4", peer_urls=["http://h:4"]), "123", INCOMPLETE_MEMBER),
        (drillpb.PdMember(id=4, peer_urls=["http://h:4"]), "123", INCOMPLETE_MEMBER),
        (drillpb.PdMember(id=4, name="pd4"), "123", INCOMPLETE_MEMBER),
        (drillpb.PdMember(id=4, name="pd4", peer_urls=["http://h:4", "http://"]), "123", INCOMPLETE_MEMBER),
        (drillpb.PdMember(id=4, name="pd4", peer_urls=["http://h:99999"]), "123", INCOMPLETE_MEMBER),
        (drillpb.PdMember(id=4, name="pd2", peer_urls=["http://h:4"]), "123", SAME_NAME),
        (drillpb.PdMember(id=4, name="pd4", peer_urls=["http://h:2"]), "123", SAME_ADDRESS),
        (drillpb.PdMember(id=2, name="pd2", peer_urls=["http://h:2"], incarnation=2), "12", ""),  # already a member
        (drillpb.PdMember(id=2, name="pd2", peer_urls=["http://h:2"], incarnation=9), "123", SAME_NAME),
    ],
)
def test_join_rules(new: drillpb.PdMember, active: str, mistake: str) -> None:
    assert find_join_error(roll("123", active), new, KNOWN) == mistake


@pytest.mark.parametrize(
    ("priorities", "active", "chosen"),
    [
        ({}, "123", 0),
        ({2: 1}, "123", 2),
        ({2: 1}, "13", 0),  # unreachable
        ({1: 1, 2: 1}, "123", 0),
        ({1: -1}, "123", 2),
        ({2: 1, 3: 5}, "123", 3),
    ],
)
def test_preferred_leader(priorities: dict[int, int], active: str, chosen: int) -> None:
    assert find_preferred_leader(priorities, roll("123", active)) == chosen


class Newcomer(PdMember):
    """An initial member of a five-member cluster, in which only one other member responds at a time."""

    def __init__(self) -> None:
        first = {place: drillpb.PdMember(id=place, name=f"pd{place}") for place in range(1, 6)}
        self.identity = PdMemberIdentity(first[1], group_id=1, first=first)
        self.asked: list[set[int]] = []
        self._log = open_log(None)

    async def announce(self, but: Collection[int] = ()) -> dict[int, drillpb.IntroduceResponse | BaseException]:
        self.asked.append({2, 3, 4, 5} - set(but))
        answers = dict.fromkeys(self.asked[-1], RpcError(Status.DEADLINE_EXCEEDED, "busy"))
        return answers | {min(self.asked[-1]): drillpb.IntroduceResponse()}


def test_a_new_member_meets_a_quorum_also_when_the_others_never_answer_in_one_round() -> None:
    newcomer = Newcomer()
    asyncio.run(asyncio.wait_for(newcomer.wait_for_quorum(), 10))
    assert newcomer.asked == [{2, 3, 4, 5}, {3, 4, 5}]
