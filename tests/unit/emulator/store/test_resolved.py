"""Test which peers' responses count towards a store's resolved timestamp."""

from __future__ import annotations

from sleepers import TickedCluster

from drillyard.emulator.store.resolved_index import peer_position, required_applied_index


def test_a_deposed_leader_does_not_count() -> None:
    cluster = TickedCluster()
    cluster.fall_asleep()
    replicas = cluster.replicas()
    old = cluster.leader().id

    def needed(*answering: int) -> int | None:
        return required_applied_index(
            replicas[old], {replicas[each].me.id: peer_position(replicas[each]) for each in answering}
        )

    assert needed(1, 2, 3) == replicas[old].raft.commit
    assert needed(old) is None
    cluster.down.add(old)
    cluster.tick(60)
    follower, new = sorted(set(replicas) - {old}, key=lambda each: replicas[each].is_leader)
    assert replicas[old].is_leader, "the stopped leader should not know that it was deposed"
    assert needed(old, follower) is None
    assert needed(1, 2, 3) == replicas[new].raft.commit > replicas[old].raft.applied
