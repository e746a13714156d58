"""Check quorum calculations against brute force, and test the safety of membership changes."""

from __future__ import annotations

from itertools import chain, combinations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from drillyard.emulator.raft import ChangeKind, Configuration, ConfigurationChange, MemberChange
from drillyard.emulator.raft.configuration import (
    VoteResult,
    all_voters,
    apply_configuration_change,
    has_quorum,
    members,
    quorum_value,
    tally_votes,
)

nodes = st.integers(1, 6)
sets = st.frozensets(nodes, max_size=5)
configurations = st.builds(Configuration, voters=st.frozensets(nodes, min_size=1, max_size=5), outgoing=sets)
changes = st.lists(st.builds(MemberChange, st.sampled_from(ChangeKind), nodes), min_size=1, max_size=4)


def quorums(configuration: Configuration) -> list[frozenset[int]]:
    """Return all quorums, found by enumerating every subset of the voters."""
    everybody = sorted(all_voters(configuration))
    subsets = chain.from_iterable(combinations(everybody, size) for size in range(len(everybody) + 1))
    halves = [half for half in (configuration.voters, configuration.outgoing) if half]
    return [
        frozenset(subset)
        for subset in subsets
        if halves and all(2 * len(half.intersection(subset)) > len(half) for half in halves)
    ]


@given(configurations, sets)
def test_a_quorum_is_a_majority_of_each_half(configuration: Configuration, some: frozenset[int]) -> None:
    assert has_quorum(configuration, some) == any(quorum <= some for quorum in quorums(configuration))


@given(configurations, st.lists(st.integers(0, 9), min_size=7, max_size=7))
def test_quorum_value_is_the_highest_value_reached_by_a_quorum(
    configuration: Configuration, reached: list[int]
) -> None:
    best = max(min(reached[node] for node in quorum) for quorum in quorums(configuration))
    assert quorum_value(configuration, reached.__getitem__) == best


@given(configurations, st.dictionaries(nodes, st.booleans()))
def test_tally_knows_the_outcome_as_soon_as_it_is_certain(configuration: Configuration, votes: dict[int, bool]) -> None:
    granted = {node for node, vote in votes.items() if vote}
    refused = {node for node, vote in votes.items() if not vote}
    outcome = tally_votes(configuration, votes)
    is_won = any(quorum <= granted for quorum in quorums(configuration))
    is_possible = any(not quorum & refused for quorum in quorums(configuration))
    assert outcome is (VoteResult.WON if is_won else VoteResult.OPEN if is_possible else VoteResult.LOST)


@given(st.frozensets(nodes, min_size=1, max_size=5), st.lists(changes, max_size=6))
def test_quorums_of_consecutive_configurations_intersect(
    voters: frozenset[int], steps: list[list[MemberChange]]
) -> None:
    configuration = Configuration(voters)
    for step in steps:
        try:
            after = apply_configuration_change(configuration, ConfigurationChange(tuple(step)))
        except ValueError:
            after = configuration
        else:
            assert all(one & other for one in quorums(configuration) for other in quorums(after))
        if after.outgoing:
            left = apply_configuration_change(after, ConfigurationChange())
            assert all(one & other for one in quorums(after) for other in quorums(left))
            assert not left.outgoing
            assert not left.learners_next
            after = left
        assert after.voters
        assert not after.voters & after.learners
        configuration = after


def test_empty_configuration_has_no_quorum() -> None:
    assert quorum_value(Configuration(), lambda node: 7) == 0
    assert not has_quorum(Configuration(), {1, 2})
    assert tally_votes(Configuration(), {1: True}) is VoteResult.LOST


def test_a_voter_that_is_demoted_votes_in_the_old_half_until_the_joint_state_is_left() -> None:
    before = Configuration(frozenset({1, 2, 3}))
    demote = ConfigurationChange((MemberChange(ChangeKind.ADD_LEARNER, 3), MemberChange(ChangeKind.ADD_VOTER, 4)))
    joint = apply_configuration_change(before, demote)
    assert joint == Configuration(frozenset({1, 2, 4}), frozenset(), frozenset({1, 2, 3}), frozenset({3}))
    assert members(joint) == {1, 2, 3, 4}
    assert apply_configuration_change(joint, ConfigurationChange()) == Configuration(
        frozenset({1, 2, 4}), frozenset({3})
    )


@pytest.mark.parametrize(
    ("configuration", "change", "reason"),
    [
        (Configuration(frozenset({1})), ConfigurationChange(), "nothing to leave"),
        (Configuration(frozenset({1})), ConfigurationChange((MemberChange(ChangeKind.REMOVE, 1),)), "without a voter"),
        (
            Configuration(frozenset({1})),
            ConfigurationChange((MemberChange(ChangeKind.ADD_VOTER, 0),)),
            "numbered from 1",
        ),
        (
            Configuration(frozenset({1}), outgoing=frozenset({1, 2})),
            ConfigurationChange((MemberChange(ChangeKind.ADD_VOTER, 3),)),
            "only leaving",
        ),
        (
            Configuration(frozenset({1, 2})),
            ConfigurationChange((MemberChange(ChangeKind.ADD_VOTER, 3), MemberChange(ChangeKind.REMOVE, 3))),
            "twice",
        ),
    ],
)
def test_invalid_change_is_rejected_with_a_reason(
    configuration: Configuration, change: ConfigurationChange, reason: str
) -> None:
    with pytest.raises(ValueError, match=reason):
        apply_configuration_change(configuration, change)
