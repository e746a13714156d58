"""Background maintenance for the embedded etcd.

The leader revokes expired leases, compacts the history and creates the preconfigured keyspaces. Every member frees
the memory of compacted key versions.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from drillyard.emulator.pd.consensus import PdRaftNode
from drillyard.emulator.placement.config import PdOptions
from drillyard.emulator.placement.etcd.compactor import Compactor
from drillyard.emulator.placement.etcd.lessor import Lessor
from drillyard.emulator.placement.outcomes import CommandOutcome
from drillyard.emulator.placement.settings import SECOND_NS
from drillyard.wire import drillpb

SWEEP_BATCH_SIZE = 1000  # key versions to examine before yielding to the event loop


class EtcdMaintenance:
    """The etcd maintenance tasks that only the leader runs. The object is discarded when leadership is lost."""

    def __init__(self, consensus: PdRaftNode, options: PdOptions, now_ns: Callable[[], int]) -> None:
        self._consensus = consensus
        self._now_ns = now_ns
        self._keyspaces = options.keyspaces  # preconfigured keyspaces that have yet to be created
        self._now_s = asyncio.get_running_loop().time
        self._lessor = Lessor(consensus.cluster.etcd.leases, self._now_s(), options.election_ns / SECOND_NS)
        self._compactor = Compactor(self._now_s())
        self._revoking: dict[int, asyncio.Future[CommandOutcome]] = {}

    def tick(self) -> None:
        if self._keyspaces and self._consensus.cluster.bootstrapped:
            self._create_keyspaces()
        now_s = self._now_s()
        for number in self._lessor.expired_ids(now_s):
            self._revoke(number)
        if revision := self._compactor.due_revision(self._consensus.cluster.etcd.store, now_s):
            self._consensus.submit(_to_pd_command(drillpb.EtcdCommand(compact=revision)))

    def _create_keyspaces(self) -> None:
        """Create the preconfigured keyspaces. Existing keyspaces are not changed."""
        names, self._keyspaces = self._keyspaces, ()
        for name in names:
            command = drillpb.PdKeyspaceCommand(is_new=True, name=name, now_s=self._now_ns() // SECOND_NS)
            self._consensus.submit(drillpb.PdCommand(keyspace=command))

    async def lease_remaining_s(self, number: int, *, renew: bool) -> float:
        """Return a lease's remaining TTL, optionally renewing it first. Return -1 if the lease does not exist."""
        if renew and not self._lessor.renew(number, self._now_s()) and number in self._consensus.cluster.etcd.leases:
            await asyncio.shield(self._revoke(number))  # the lease has expired, so wait until its keys are deleted
        left_s = self._lessor.remaining_s(number, self._now_s())
        return -1.0 if left_s is None else max(0.0, left_s)

    def _revoke(self, number: int) -> asyncio.Future[CommandOutcome]:
        if number not in self._revoking:
            answer = self._revoking[number] = self._consensus.submit(_to_pd_command(drillpb.EtcdCommand(revoke=number)))
            answer.add_done_callback(lambda _: self._revoking.pop(number, None))
        return self._revoking[number]


def _to_pd_command(command: drillpb.EtcdCommand) -> drillpb.PdCommand:
    return drillpb.PdCommand(etcd=command)


class CompactionSweeper:
    """Frees the memory of compacted key versions in small batches."""

    def __init__(self, consensus: PdRaftNode) -> None:
        self._consensus = consensus
        self._is_sweeping = False

    def schedule_sweep(self) -> None:
        """Schedule a sweep if compacted versions remain. Call this after every batch of applied entries."""
        if not self._is_sweeping and self._consensus.cluster.etcd.store.needs_sweep:
            self._is_sweeping = True
            asyncio.get_running_loop().call_soon(self._sweep)

    def _sweep(self) -> None:
        self._is_sweeping = False
        self._consensus.cluster.etcd.store.delete_compacted_versions(SWEEP_BATCH_SIZE)
        self.schedule_sweep()
