"""Tests PD's consensus layer with three members in one process, on real storage.

A power failure is simulated by copying each data directory and truncating every write-ahead log to its last fsync.
Acknowledged commands must survive it, and a planted bug that acknowledges early must be detected.
"""

from __future__ import annotations

import asyncio
import contextlib
import random
import shutil
from collections.abc import AsyncIterator, Callable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import cast

import pytest

from drillyard.emulator.host.logs import Logger
from drillyard.emulator.host.peers import Transport
from drillyard.emulator.host.storage import Storage, StorageOptions
from drillyard.emulator.pd import consensus
from drillyard.emulator.pd.consensus import SNAPSHOT_EVERY, PdRaftConfig, PdRaftNode
from drillyard.emulator.placement.etcd.store import KeyValue
from drillyard.emulator.placement.replication import SnapshotPolicy, UndeterminedOutcome
from drillyard.emulator.raft.types import ProposalDropped, RaftNotLeader, RaftOptions
from drillyard.wire import drillpb, etcdserverpb
from tests.support.waiting import until_async

MEMBERS = (1, 2, 3)
SMALL = StorageOptions(memtable_bytes=1 << 20, reserve_bytes=0, low_water_bytes=0)


class Network:
    """A fake network that delivers messages immediately, except to and from partitioned members."""

    def __init__(self) -> None:
        self.nodes: dict[int, PdRaftNode] = {}
        self.cut_off: set[int] = set()

    def ends_for(self, member: int) -> Transport:
        return cast(Transport, Ends(self, member))

    def reachable(self, sender: int, target: int) -> PdRaftNode | None:
        return None if {sender, target} & self.cut_off else self.nodes.get(target)


class Ends:
    """A fake Transport that connects one member to the `Network`."""

    def __init__(self, network: Network, member: int) -> None:
        self._network = network
        self._member = member

    def flush(self) -> None:
        pass

    expect_flush = flush

    def send(self, target: int, envelope: bytes) -> None:
        asyncio.get_running_loop().call_soon(self._arrive, target, envelope)

    def _arrive(self, target: int, envelope: bytes) -> None:
        node = self._network.reachable(self._member, target)
        if node is not None:
            node.deliver(envelope)

    async def send_snapshot(self, target: int, envelope: bytes, chunks: AsyncIterator[bytes]) -> None:
        node = self._network.reachable(self._member, target)
        if node is None:
            raise ConnectionError("cut off")
        await node.deliver_snapshot(envelope, chunks)


class Group:
    def __init__(self, home: Path, tick_s: float = 0.02) -> None:
        self.home = home
        self.tick_s = tick_s
        self.network = Network()
        self.durable: dict[int, Mapping[str, int]] = {}
        self.storages: dict[int, Storage] = {}
        self.synced: set[int] = set()

    @property
    def nodes(self) -> dict[int, PdRaftNode]:
        return self.network.nodes

    def start(self) -> None:
        for member in MEMBERS:

            def record(lengths: Mapping[str, int], member: int = member) -> None:
                self.durable[member] = lengths

            options = StorageOptions(
                SMALL.memtable_bytes, SMALL.cache_bytes, reserve_bytes=0, low_water_bytes=0, on_synced=record
            )
            storage = self.storages[member] = Storage.open(self.home / str(member), "pd", options)
            config = PdRaftConfig(
                member, MEMBERS, member == 1, self.tick_s, RaftOptions(election_ticks=10, heartbeat_ticks=2)
            )
            node = self.nodes[member] = PdRaftNode(config, storage, random.Random(member).randrange, Logger(2, "fatal"))
            node.start(self.network.ends_for(member))

    def stop(self) -> None:
        for node in self.nodes.values():
            node.close()
        for storage in self.storages.values():
            storage.close()

    async def leader(self) -> PdRaftNode:
        """Wait for a leader that a majority follows. On a slow disk, the first leader may be replaced immediately."""

        def find() -> PdRaftNode | None:
            leading = [
                node for member, node in self.nodes.items() if node.is_leader and member not in self.network.cut_off
            ]
            return max(leading, key=lambda node: node.term, default=None)

        while True:
            found: PdRaftNode = await until_async(find, "a leader")
            with contextlib.suppress(RaftNotLeader):
                await found.confirm_leadership()
                return found

    def lose_power(self, where: Path) -> None:
        """Copy the data directories to `where`, discarding unsynced writes."""
        for member in MEMBERS:
            target = where / str(member)
            shutil.copytree(self.home / str(member), target)
            for log in (target / "db").glob("*.log"):
                length = self.durable.get(member, {}).get(log.name, 0)
                with log.open("r+b") as file:
                    file.truncate(length)


def safe_point(value: int) -> drillpb.PdCommand:
    return drillpb.PdCommand(safe_point=value)


async def write_until_power_is_lost(group: Group, where: Path, moment: int) -> int:
    """Write until a simulated power failure, and return the highest acknowledged value."""
    leader = await group.leader()
    acknowledged = 0
    pending = {leader.submit(safe_point(value)) for value in range(1, 4)}
    value = 4
    while acknowledged < moment:
        done, pending = await asyncio.wait(pending, return_when=asyncio.FIRST_COMPLETED)
        for answer in done:
            if answer.exception() is None:
                acknowledged = max(acknowledged, answer.result().value)
            else:  # the leader has changed
                leader = await group.leader()
            pending.add(leader.submit(safe_point(value)))
            value += 1
    group.lose_power(where)
    for answer in pending:
        if answer.done() and answer.exception() is None:
            acknowledged = max(acknowledged, answer.result().value)
    return acknowledged


async def what_is_left(home: Path) -> int:
    group = Group(home)
    group.start()
    try:
        return (await group.leader()).cluster.safe_points().gc_safe_point
    finally:
        group.stop()


async def lost_by_a_power_cut(tmp_path: Path, moment: int) -> int:
    """Simulate a power failure and return the number of acknowledged writes that were lost."""
    group = Group(tmp_path / f"before-{moment}")
    group.start()
    try:
        acknowledged = await write_until_power_is_lost(group, tmp_path / f"after-{moment}", moment)
    finally:
        group.stop()
    return max(0, acknowledged - await what_is_left(tmp_path / f"after-{moment}"))


@pytest.mark.parametrize("moment", [1, 37, SNAPSHOT_EVERY + 50])
def test_a_power_cut_loses_nothing_that_was_acknowledged(tmp_path: Path, moment: int) -> None:
    assert asyncio.run(lost_by_a_power_cut(tmp_path, moment)) == 0


@contextmanager
def acknowledging_early(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    def at_once(self: Storage, call: Callable[[], None]) -> None:
        asyncio.get_running_loop().call_soon(call)

    with monkeypatch.context() as patch:
        patch.setattr(Storage, "when_durable", at_once)
        yield


def test_acknowledging_before_the_disk_is_caught(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with acknowledging_early(monkeypatch):
        assert asyncio.run(lost_by_a_power_cut(tmp_path, 37)) > 0


def run(work: Callable[[Group], object], tmp_path: Path) -> None:
    async def scenario() -> None:
        group = Group(tmp_path)
        group.start()
        try:
            await work(group)  # type: ignore[misc]
        finally:
            group.stop()

    asyncio.run(scenario())


def test_a_group_that_starts_again_does_not_wait_for_its_election_timeout(tmp_path: Path) -> None:
    async def scenario() -> None:
        for value in (1, 2):
            group = Group(tmp_path, tick_s=60.0)
            group.start()
            try:
                assert (await (await group.leader()).submit(safe_point(value))).value == value
            finally:
                group.stop()

    asyncio.run(scenario())


def test_a_command_whose_leader_was_cut_off_is_not_acknowledged(tmp_path: Path) -> None:
    async def work(group: Group) -> None:
        old = await group.leader()
        assert (await old.submit(safe_point(5))).value == 5
        group.network.cut_off = {member for member, node in group.nodes.items() if node is old}
        lost = old.submit(safe_point(50))
        reading = asyncio.create_task(old.confirm_leadership())
        with pytest.raises((UndeterminedOutcome, RaftNotLeader)):
            await asyncio.wait_for(lost, 20)
        with pytest.raises(RaftNotLeader):
            await asyncio.wait_for(reading, 20)
        new = await group.leader()
        assert new is not old
        assert (await new.submit(safe_point(6))).value == 6
        group.network.cut_off.clear()
        await until_async(lambda: old.cluster.safe_points().gc_safe_point == 6, "the old leader has caught up")

    run(work, tmp_path)


def test_only_the_leader_takes_commands_and_confirms(tmp_path: Path) -> None:
    async def work(group: Group) -> None:
        leader = await group.leader()
        await leader.confirm_leadership()
        follower = next(node for node in group.nodes.values() if node is not leader)
        with pytest.raises(ProposalDropped):
            await follower.submit(safe_point(1))
        with pytest.raises(RaftNotLeader):
            await follower.confirm_leadership()

    run(work, tmp_path)


def test_a_log_with_a_few_large_entries_is_compacted(tmp_path: Path) -> None:
    async def work(group: Group) -> None:
        leader = await group.leader()
        leader._replication.policy = SnapshotPolicy(SNAPSHOT_EVERY, 200, log_bytes=25_000)
        for _ in range(10):
            await leader.submit(drillpb.PdCommand(setting=drillpb.PdSetting(key="k", value="v" * 10_000)))
            assert leader._raft.log_bytes <= 25_000

    run(work, tmp_path)


def test_a_command_too_large_to_replicate_is_rejected(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Such an entry could never be committed, and would block every entry after it."""
    monkeypatch.setattr("drillyard.emulator.pd.consensus.MAX_COMMAND_BYTES", 1 << 20)

    async def work(group: Group) -> None:
        leader = await group.leader()
        large = drillpb.PdCommand(setting=drillpb.PdSetting(key="k", value="v" * (1 << 20)))
        with pytest.raises(ProposalDropped, match="too large"):
            await leader.submit(large)
        assert (await leader.submit(safe_point(7))).value == 7

    run(work, tmp_path)


def test_a_member_behind_the_compacted_log_gets_a_snapshot(tmp_path: Path) -> None:
    async def work(group: Group) -> None:
        leader = await group.leader()
        away = next(member for member, node in group.nodes.items() if node is not leader)
        group.network.cut_off = {away}
        for first in range(1, 2 * SNAPSHOT_EVERY, 100):
            await asyncio.gather(*(leader.submit(safe_point(first + place)) for place in range(100)))
        group.network.cut_off.clear()
        member = group.nodes[away]
        await until_async(
            lambda: member.cluster.safe_points().gc_safe_point >= 2 * SNAPSHOT_EVERY, "the snapshot is installed"
        )
        assert (await leader.submit(safe_point(10_000))).value == 10_000
        await until_async(lambda: member.cluster.safe_points().gc_safe_point == 10_000, "replication continues")

    run(work, tmp_path)


def put(key: str, value: int) -> drillpb.PdCommand:
    request = etcdserverpb.PutRequest(key=key.encode(), value=b"%d" % value)
    return drillpb.PdCommand(etcd=drillpb.EtcdCommand(put=request.SerializeToString()))


def test_snapshots_carry_and_persist_key_history(tmp_path: Path) -> None:
    """Each key version is a separate record on disk, and the snapshot must replace the member's old records."""
    kept: list[KeyValue] = []

    async def work(group: Group) -> None:
        leader = await group.leader()
        away = next(member for member, node in group.nodes.items() if node is not leader)
        member = group.nodes[away]
        await asyncio.gather(*(leader.submit(put(f"early/{number}", number)) for number in range(20)))
        await until_async(
            lambda: member.cluster.etcd.store.revision == leader.cluster.etcd.store.revision, "the first keys"
        )
        group.network.cut_off = {away}
        gone = etcdserverpb.DeleteRangeRequest(key=b"early/", range_end=b"early0").SerializeToString()
        await leader.submit(drillpb.PdCommand(etcd=drillpb.EtcdCommand(delete_range=gone)))
        await leader.submit(put("late/0", 0))
        await leader.submit(drillpb.PdCommand(etcd=drillpb.EtcdCommand(compact=leader.cluster.etcd.store.revision)))
        compacted = leader.cluster.etcd.store.compacted
        for each in group.nodes.values():
            if each is not member:
                await until_async(lambda each=each: each.cluster.etcd.store.compacted == compacted, "the compaction")
                each.cluster.etcd.store.delete_compacted_versions(1000)
        for first in range(0, 2 * SNAPSHOT_EVERY, 100):
            await asyncio.gather(*(leader.submit(put(f"late/{place}", first)) for place in range(100)))
        group.network.cut_off.clear()
        await until_async(
            lambda: member.cluster.etcd.store.revision == leader.cluster.etcd.store.revision,
            "the snapshot is installed",
        )
        kept.extend(leader.cluster.etcd.store.versions())
        assert len(kept) == 2 * SNAPSHOT_EVERY + 1, "deleted keys should have been compacted away"
        assert member.cluster.etcd.store.versions() == kept

    async def look_again(group: Group) -> None:
        await group.leader()
        for node in group.nodes.values():
            await until_async(lambda node=node: node.cluster.etcd.store.versions() == kept, "the same keys")

    run(work, tmp_path)
    run(look_again, tmp_path)


def test_a_leader_that_resigns_is_followed_at_once(tmp_path: Path) -> None:
    async def work(group: Group) -> None:
        leader = await group.leader()
        await leader.submit(safe_point(1))
        await leader.resign()
        assert not leader.is_leader
        assert await group.leader() is not leader

    run(work, tmp_path)


def test_a_resigning_leader_does_not_wait_for_a_dead_successor(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(consensus, "RESIGN_S", 60.0)

    async def work(group: Group) -> None:
        leader = await group.leader()
        await leader.submit(safe_point(1))
        others = [member for member, node in group.nodes.items() if node is not leader]
        await until_async(lambda: leader.active_members() >= set(others), "both followers are active")
        successor, third = max(others), min(others)
        group.network.cut_off = {successor}
        asyncio.get_running_loop().call_later(0.01, leader.report_unreachable, successor)
        async with asyncio.timeout(10):
            await leader.resign()
        assert await group.leader() is group.nodes[third]

    run(work, tmp_path)


def test_the_last_member_resigns_without_a_successor(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(consensus, "RESIGN_S", 60.0)

    async def work(group: Group) -> None:
        leader = await group.leader()
        others = [member for member, node in group.nodes.items() if node is not leader]
        await until_async(lambda: leader.active_members() >= set(others), "both followers are active")
        group.network.cut_off = set(others)
        # one follower goes away before the leader transfer, the other after
        for number, other in enumerate(others):
            asyncio.get_running_loop().call_later(0.01 * number, leader.report_unreachable, other)
        async with asyncio.timeout(10):
            await leader.resign()
        assert leader.is_leader

    run(work, tmp_path)
