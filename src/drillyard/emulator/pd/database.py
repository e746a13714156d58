"""Tracks the size and quota of a member's etcd database, and raises the NOSPACE alarm when it is full.

Each member persists its own database size. The alarm is replicated and stays active until a client clears it. The
leader raises the alarm whenever its database has no room for PD's next write, even if the alarm was just cleared.
"""

from __future__ import annotations

import asyncio

import msgspec

from drillyard.emulator.host.logs import Logger
from drillyard.emulator.host.raft_codec import MalformedRecord
from drillyard.emulator.host.storage import Batch, Storage
from drillyard.emulator.pd.consensus import PdRaftNode
from drillyard.emulator.pd.maintenance import SWEEP_BATCH_SIZE
from drillyard.emulator.placement.etcd.quota import WRITE_OVERHEAD_BYTES, DatabaseFile, bytes_in_use, effective_quota
from drillyard.emulator.placement.etcd.store import EtcdStore
from drillyard.emulator.placement.outcomes import CommandOutcome
from drillyard.wire import drillpb

FILE_KEY = b"pd/database"


class EtcdDatabase:
    def __init__(self, consensus: PdRaftNode, storage: Storage, configured_bytes: int, log: Logger) -> None:
        self.quota_bytes = effective_quota(configured_bytes)
        self._consensus = consensus
        self._storage = storage
        self._log = log
        self._file = _load_size_record(storage)
        self._alarms = frozenset(consensus.cluster.etcd.alarms)  # the alarm state that was last logged
        self._alarm_proposal: asyncio.Future[CommandOutcome] | None = None

    @property
    def _store(self) -> EtcdStore:
        return self._consensus.cluster.etcd.store

    @property
    def size_bytes(self) -> int:
        return self._file.size(self._store)

    @property
    def in_use_bytes(self) -> int:
        return min(bytes_in_use(self._store), self.size_bytes)

    def has_room(self, data_bytes: int) -> bool:
        return self.size_bytes + WRITE_OVERHEAD_BYTES + data_bytes < self.quota_bytes

    def check_quota(self) -> None:
        """Update the database size and raise the NOSPACE alarm if the leader's database is full.

        Call this after every batch of applied entries, before compacted versions are freed.
        """
        consensus = self._consensus
        self._persist_size(self._file.with_size_recorded(self._store))
        self._log_alarms(frozenset(consensus.cluster.etcd.alarms))
        is_raising = self._alarm_proposal is not None and not self._alarm_proposal.done()
        if consensus.is_leader and not self._alarms and not is_raising and not self.has_room(0):
            self._log.warn("message exceeded backend quota; raising alarm", **{"quota-size-bytes": self.quota_bytes})
            self._alarm_proposal = consensus.submit(
                drillpb.PdCommand(etcd=drillpb.EtcdCommand(raise_alarm=consensus.leader))
            )

    async def defragment(self) -> None:
        """Release the database's free pages. This is a local operation and needs no quorum."""
        self._log.info("starting defragment")
        self._log.info("defragmenting", **self._size_log_fields())
        while self._store.needs_sweep:
            self._store.delete_compacted_versions(SWEEP_BATCH_SIZE)
            await asyncio.sleep(0)
        self._persist_size(DatabaseFile.defragmented(self._store))
        await self._storage.wait_durable()
        self._log.info("defragmented", **self._size_log_fields())
        self._log.info("finished defragment")

    def _size_log_fields(self) -> dict[str, int]:
        return {"current-db-size-bytes": self.size_bytes, "current-db-size-in-use-bytes": self.in_use_bytes}

    def _persist_size(self, file: DatabaseFile) -> None:
        if file != self._file:
            self._file = file
            batch = Batch()
            batch.put(FILE_KEY, msgspec.msgpack.encode(file))
            self._storage.write(batch)

    def _log_alarms(self, alarms: frozenset[int]) -> None:
        """Log when the first alarm is raised and when the last alarm is cleared, as etcd does."""
        if bool(alarms) != bool(self._alarms):
            origin = {"from": f"{min(alarms or self._alarms):x}"}
            self._log.warn("alarm raised" if alarms else "alarm disarmed", alarm="NOSPACE", **origin)
        self._alarms = alarms


def _load_size_record(storage: Storage) -> DatabaseFile:
    record = storage.get(FILE_KEY)
    try:
        return DatabaseFile() if record is None else msgspec.msgpack.decode(record, type=DatabaseFile)
    except msgspec.DecodeError as error:
        raise MalformedRecord("cannot decode the database size record") from error
