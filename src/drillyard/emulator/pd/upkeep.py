"""The upkeep of etcd's keys.

The leader ends leases, cuts the history and makes the keyspaces that the configuration names; every member frees the
memory of what was cut off.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from drillyard.emulator.pd.consensus import Consensus
from drillyard.emulator.placement.config import PdOptions
from drillyard.emulator.placement.etcd.compactor import Compactor
from drillyard.emulator.placement.etcd.lessor import Lessor
from drillyard.emulator.placement.outcomes import CommandOutcome
from drillyard.emulator.placement.settings import SECOND_NS
from drillyard.wire import drillpb

SWEEP_VERSIONS = 1000  # examined in one slice of the loop


class Upkeep:
    """The leader's part. It is thrown away when leadership is lost."""

    def __init__(self, consensus: Consensus, options: PdOptions, now_ns: Callable[[], int]) -> None:
        self._consensus = consensus
        self._now_ns = now_ns
        self._keyspaces = options.keyspaces  # that are still to be made
        self._now_s = asyncio.get_running_loop().time
        self._lessor = Lessor(consensus.cluster.etcd.leases, self._now_s(), options.election_ns / SECOND_NS)
        self._compactor = Compactor(self._now_s())
        self._revoking: dict[int, asyncio.Future[CommandOutcome]] = {}

    def tick(self) -> None:
        if self._keyspaces and self._consensus.cluster.bootstrapped:
            self._make_keyspaces()
        now_s = self._now_s()
        for number in self._lessor.expired(now_s):
            self._revoke(number)
        if revision := self._compactor.revision(self._consensus.cluster.etcd.store, now_s):
            self._consensus.submit(_command(drillpb.EtcdCommand(compact=revision)))

    def _make_keyspaces(self) -> None:
        """Those that exist are left as they are."""
        names, self._keyspaces = self._keyspaces, ()
        for name in names:
            command = drillpb.PdKeyspaceCommand(is_new=True, name=name, now_s=self._now_ns() // SECOND_NS)
            self._consensus.submit(drillpb.PdCommand(keyspace=command))

    async def lease_left_s(self, number: int, *, renew: bool) -> float:
        """How long a lease has to live, after it was renewed or not; -1 if there is none."""
        if renew and not self._lessor.renew(number, self._now_s()) and number in self._consensus.cluster.etcd.leases:
            await asyncio.shield(self._revoke(number))  # it has expired: the answer comes when its keys are gone
        left_s = self._lessor.left_s(number, self._now_s())
        return -1.0 if left_s is None else max(0.0, left_s)

    def _revoke(self, number: int) -> asyncio.Future[CommandOutcome]:
        if number not in self._revoking:
            answer = self._revoking[number] = self._consensus.submit(_command(drillpb.EtcdCommand(revoke=number)))
            answer.add_done_callback(lambda _: self._revoking.pop(number, None))
        return self._revoking[number]


def _command(command: drillpb.EtcdCommand) -> drillpb.PdCommand:
    return drillpb.PdCommand(etcd=command)


class Sweeper:
    """Frees the memory of what was compacted, in slices."""

    def __init__(self, consensus: Consensus) -> None:
        self._consensus = consensus
        self._is_sweeping = False

    def check(self) -> None:
        """Due after every batch of applied entries."""
        if not self._is_sweeping and self._consensus.cluster.etcd.store.has_leftovers:
            self._is_sweeping = True
            asyncio.get_running_loop().call_soon(self._sweep)

    def _sweep(self) -> None:
        self._is_sweeping = False
        self._consensus.cluster.etcd.store.sweep(SWEEP_VERSIONS)
        self.check()
