"""Whose word counts for a store's resolved timestamp."""

from __future__ import annotations

from sleepers import Night

from drillyard.emulator.store.resolved_index import peer_position, required_applied_index


def test_a_deposed_leader_does_not_count() -> None:
    night = Night()
    night.fall_asleep()
    replicas = night.replicas()
    old = night.leader().id

    def needed(*answering: int) -> int | None:
        return required_applied_index(
            replicas[old], {replicas[each].me.id: peer_position(replicas[each]) for each in answering}
        )

    assert needed(1, 2, 3) == replicas[old].raft.commit
    assert needed(old) is None
    night.down.add(old)
    night.tick(60)
    follower, new = sorted(set(replicas) - {old}, key=lambda each: replicas[each].is_leader)
    assert replicas[old].is_leader, "it was stopped, and does not know"
    assert needed(old, follower) is None
    assert needed(1, 2, 3) == replicas[new].raft.commit > replicas[old].raft.applied
