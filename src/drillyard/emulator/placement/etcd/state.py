"""The part of PD's replicated state that clients know as etcd: keys, leases, and the commands that change them.

Rules: a command does the same on every member. It is answered with a message of etcd's interface, or with the error
that clients are given; an error has changed nothing. How long a lease lives on is known to the leader alone
(`lessor`); here a lease ends by a command. While there is an alarm, nothing is taken that needs space.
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
        self.alarms: set[int] = set()  # the members that have raised NOSPACE

    def begin(self) -> None:
        """From the first entry that wants it, all members count the same revisions. What a member knows from before may
        come from an older version's snapshot, and then it saw fewer changes than others."""
        self.has_begun = True
        self.store = self.store.renumbered()

    def apply(self, command: drillpb.EtcdCommand) -> Any:
        """The answer, or an `EtcdError`."""
        kind = command.WhichOneof("kind")
        try:
            answer = None if kind is None else getattr(self, f"_{kind}")(getattr(command, kind))
        except EtcdError as error:
            answer = error.with_traceback(None)
        self.store.commit()
        return answer

    def _put(self, data: bytes) -> Any:
        return self._request("put", data)

    def _delete_range(self, data: bytes) -> Any:
        return self._request("delete_range", data)

    def _txn(self, data: bytes) -> Any:
        return self._request("txn", data)

    def _request(self, kind: str, data: bytes) -> Any:
        from drillyard.emulator.placement.etcd import requests  # now, because most clusters see none

        if self.alarms and requests.needs_space(kind, data):
            raise EtcdError(EtcdErrorCode.NO_SPACE)
        return requests.carry_out(self.store, kind, data, self.leases.__contains__)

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
            self.store.delete(EtcdRange.of(key, b""))

    def _raise_alarm(self, member_id: int) -> None:
        self.alarms.add(member_id)

    def _clear_alarm(self, member_id: int) -> None:
        self.alarms.discard(member_id)

    # ---- keeping ----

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
