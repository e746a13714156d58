"""Quorum calculations and membership changes.

Raft is safe because any two majorities of the same voters overlap. A membership change can break this, because a
majority of the old voters and a majority of the new voters may be disjoint. Two kinds of change are safe:

- A *simple* change adds or removes one voter. If two sets differ by one voter, their majorities always overlap.
- A *joint* change moves to any other set of voters through a joint configuration, in which every election, commit and
  read needs a majority of both `voters` and `outgoing`. A second, empty change leaves the joint configuration.

Learners receive the log but do not vote. A voter that a joint change demotes still votes in `outgoing`, so it is held
in `learners_next` and becomes a learner when the group leaves the joint configuration.

These functions have no side effects. `Raft` decides when a change may be proposed and when it takes effect.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Mapping
from enum import Enum

from drillyard.emulator.raft.types import ChangeKind, Configuration, ConfigurationChange, MemberChange


class VoteResult(Enum):
    """The outcome of an election so far."""

    WON = "won"
    LOST = "lost"
    OPEN = "open"


def all_voters(configuration: Configuration) -> frozenset[int]:
    """Return all voters, including the outgoing voters of a joint configuration."""
    return configuration.voters | configuration.outgoing


def members(configuration: Configuration) -> frozenset[int]:
    """Return all nodes that receive the log: voters and learners."""
    return configuration.voters | configuration.outgoing | configuration.learners


def is_joint(configuration: Configuration) -> bool:
    return bool(configuration.outgoing)


def exclude_failed_voters(configuration: Configuration, failed: frozenset[int], node: int) -> Configuration:
    """Return the configuration that `node` uses for quorums as a force leader.

    The `failed` voters are left out, and `node` counts as a voter even if it is a learner.
    """
    if not failed:
        return configuration
    own = members(configuration) & {node}
    outgoing = (configuration.outgoing - failed) | own if configuration.outgoing else frozenset()
    return Configuration((configuration.voters - failed) | own, outgoing=outgoing)


def quorum_value(configuration: Configuration, value_of: Callable[[int], int]) -> int:
    """Return the highest value that a quorum of voters has reached. `value_of` returns each voter's value.

    For example, the values 5, 7 and 9 give 7. For match indices, the result is the highest index that may be
    committed. For acknowledged read batches, it is the latest batch that may be served. The result is 0 if there are
    no voters.
    """
    reached = _majority_value([value_of(node) for node in configuration.voters])
    if configuration.outgoing:
        reached = min(reached, _majority_value([value_of(node) for node in configuration.outgoing]))
    return reached


def has_quorum(configuration: Configuration, nodes: Container[int]) -> bool:
    """True if `nodes` include a majority of the voters.

    A joint configuration needs a majority of both the old and the new voters.
    """
    return _has_majority(configuration.voters, nodes) and (
        not configuration.outgoing or _has_majority(configuration.outgoing, nodes)
    )


def tally_votes(configuration: Configuration, votes: Mapping[int, bool]) -> VoteResult:
    """Count the votes. An election is lost as soon as a quorum is no longer possible."""
    granted = {node for node, vote in votes.items() if vote}
    if has_quorum(configuration, granted):
        return VoteResult.WON
    possible = {node for node in all_voters(configuration) if votes.get(node, True)}
    return VoteResult.OPEN if has_quorum(configuration, possible) else VoteResult.LOST


def apply_configuration_change(configuration: Configuration, change: ConfigurationChange) -> Configuration:
    """Return the configuration that results from `change`, or raise ValueError if the change is invalid."""
    if not change.changes:
        return _leave_joint(configuration)
    if is_joint(configuration):
        raise ValueError("the group is in a joint configuration: only leaving it is possible")
    if len(change.changes) == 1:
        after = _with_changes(configuration, change.changes)
    else:
        if len({one.node for one in change.changes}) < len(change.changes):
            raise ValueError("a joint change lists the same node twice")
        entered = Configuration(configuration.voters, configuration.learners, outgoing=configuration.voters)
        after = _with_changes(entered, change.changes)
    if not after.voters:
        raise ValueError("the change would leave the group without a voter")
    return after


def _leave_joint(configuration: Configuration) -> Configuration:
    if not is_joint(configuration):
        raise ValueError("the group is not in a joint configuration: there is nothing to leave")
    return Configuration(configuration.voters, configuration.learners | configuration.learners_next)


def _with_changes(configuration: Configuration, changes: tuple[MemberChange, ...]) -> Configuration:
    voters, learners = set(configuration.voters), set(configuration.learners)
    learners_next: set[int] = set()
    for change in changes:
        if change.node <= 0:
            raise ValueError(f"{change.node} is not a node ID: nodes are numbered from 1")
        voters.discard(change.node)
        learners.discard(change.node)
        if change.kind is ChangeKind.ADD_VOTER:
            voters.add(change.node)
        elif change.kind is ChangeKind.ADD_LEARNER:
            (learners_next if change.node in configuration.outgoing else learners).add(change.node)
    return Configuration(frozenset(voters), frozenset(learners), configuration.outgoing, frozenset(learners_next))


def _majority_value(values: list[int]) -> int:
    """Return the highest value that more than half of `values` reach or exceed. Sorts `values` in place."""
    if not values:
        return 0
    values.sort()
    return values[(len(values) - 1) // 2]


def _has_majority(voters: frozenset[int], nodes: Container[int]) -> bool:
    return sum(map(nodes.__contains__, voters)) > len(voters) // 2
