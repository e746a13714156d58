"""The etcd part of PD's replicated state: keys, leases, alarms and the commands that change them.

Commands are deterministic. Each returns an etcd API response or an error for the client, and a failed command changes
nothing. Only the leader tracks lease expiry (see `lessor`), so a lease exists here until a command revokes it. While
an alarm is active, puts and lease grants are rejected.
"""

from __future__ import annotations

from typing import Any

from drillyard.emulator.placement.etcd.errors import EtcdError, EtcdErrorCode
from drillyard.emulator.placement.etcd.lessor import Lease
from drillyard.emulator.placement.etcd.store import EtcdRange, EtcdStore, KeyValue
from drillyard.wire import drillpb


class EtcdState:
    def __init__(self) -> None:
        self.store = EtcdStore()
        self.leases: dict[int, Lease] = {}
        self.has_begun = False
        self.alarms: set[int] = set()  # ids of the members that have raised a NOSPACE alarm

    def reset_revisions(self) -> None:
        """Restart revision numbering so that all members use the same revisions from this log entry on.

        Revisions can differ if a member was restored from a snapshot written by an older Drillyard version, because
        that member may have seen fewer changes.
        """
        self.has_begun = True
        self.store = self.store.copy_without_history()

    def apply(self, command: drillpb.EtcdCommand) -> Any:
        """Apply a command and return its response. An `EtcdError` is returned instead of raised."""
        kind = command.WhichOneof("kind")
        try:
            answer = None if kind is None else getattr(self, f"_{kind}")(getattr(command, kind))
        except EtcdError as error:
            answer = error.with_traceback(None)
        self.store.commit()
        return answer

    def _put(self, data: bytes) -> Any:
        return self._execute_request("put", data)

    def _delete_range(self, data: bytes) -> Any:
        return self._execute_request("delete_range", data)

    def _txn(self, data: bytes) -> Any:
        return self._execute_request("txn", data)

    def _execute_request(self, kind: str, data: bytes) -> Any:
        from drillyard.emulator.placement.etcd import requests  # lazy import: most clusters never need it

        if self.alarms and requests.needs_space(kind, data):
            raise EtcdError(EtcdErrorCode.NO_SPACE)
        return requests.execute_request(self.store, kind, data, self.leases.__contains__)

    def _compact(self, revision: int) -> None:
        self.store.compact(revision)

    def _grant(self, grant: drillpb.EtcdCommand.Grant) -> None:
        if self.alarms:
            raise EtcdError(EtcdErrorCode.NO_SPACE)
        if grant.id in self.leases:
            raise EtcdError(EtcdErrorCode.LEASE_EXISTS)
        self.leases[grant.id] = Lease(grant.ttl_s)

    def _revoke(self, number: int) -> None:
        if self.leases.pop(number, None) is None:
            raise EtcdError(EtcdErrorCode.LEASE_NOT_FOUND)
        for key in sorted(self.store.attached.get(number, ())):
            self.store.delete(EtcdRange.from_request(key, b""))

    def _raise_alarm(self, member_id: int) -> None:
        self.alarms.add(member_id)

    def _clear_alarm(self, member_id: int) -> None:
        self.alarms.discard(member_id)

    # ---- serialisation ----

    def to_message(self, *, with_records: bool) -> drillpb.EtcdState:
        return drillpb.EtcdState(
            revision=self.store.revision,
            compacted=self.store.compacted,
            leases=[drillpb.EtcdCommand.Grant(id=number, ttl_s=lease.ttl_s) for number, lease in self.leases.items()],
            records=map(pack_record, self.store.versions()) if with_records else (),
            has_begun=self.has_begun,
            alarms=sorted(self.alarms),
        )

    @classmethod
    def from_message(cls, state: drillpb.EtcdState) -> EtcdState:
        etcd = cls()
        etcd.store.revision = max(1, state.revision)
        etcd.store.compacted = state.compacted
        etcd.has_begun = state.has_begun
        etcd.alarms = set(state.alarms)
        etcd.leases = {grant.id: Lease(grant.ttl_s) for grant in state.leases}
        etcd.store.load(map(unpack_record, state.records))
        return etcd


def pack_record(version: KeyValue) -> drillpb.EtcdRecord:
    return drillpb.EtcdRecord(
        key=version.key,
        value=version.value,
        create_revision=version.create_revision,
        mod_revision=version.mod_revision,
        version=version.version,
        lease=version.lease,
        place=version.place,
    )


def unpack_record(record: drillpb.EtcdRecord) -> KeyValue:
    return KeyValue(
        record.key,
        record.value,
        record.create_revision,
        record.mod_revision,
        record.version,
        record.lease,
        record.place,
    )
