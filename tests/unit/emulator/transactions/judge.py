"""Check what the simulated clients observed against what the store committed.

The checker sees every write to the state, so it knows all versions of each key. It verifies that:

- a snapshot read returns the latest version committed at or before its timestamp;
- a read of the latest version is at least as new as any version read or committed before the read started;
- each version is derived from its predecessor, so no update is lost;
- a transaction commits on all its keys at one timestamp or on none, consistent with the outcome its client saw;
- committed data remains until garbage collection is allowed to drop it.
"""

from __future__ import annotations

from bisect import bisect_right, insort
from itertools import pairwise

from msgspec import Struct, field

from drillyard.emulator.simulation.memory_storage import MemoryStorage, MemoryStorageAdapter
from drillyard.emulator.simulation.world import InvariantViolation, World
from drillyard.emulator.store.mvcc import WriteKind, decode_write, split_versioned_key, versioned_key
from drillyard.emulator.store.state import ColumnFamily
from drillyard.wire import keys

MAX_TS = (1 << 64) - 1


class Value(Struct, frozen=True):
    """The value of an account. `version` counts its updates."""

    balance: int
    version: int
    writer: int = 0  # the start timestamp of the transaction that wrote the value

    def pack(self, padding: int = 0) -> bytes:
        return b"%d %d %d " % (self.balance, self.version, self.writer) + b"." * padding


def unpack(packed: bytes) -> Value:
    balance, version, writer = packed.split(b" ")[:3]
    return Value(int(balance), int(version), int(writer))


class Version(Struct, frozen=True, order=True):
    commit_ts: int
    start_ts: int
    value: Value | None = None


class Transfer(Struct):
    """One transaction as its client knows it."""

    start_ts: int
    read: dict[bytes, Value] = field(default_factory=dict)
    wrote: dict[bytes, Value] = field(default_factory=dict)
    told: str = ""  # "committed", "failed" or "undetermined"; empty if the client crashed first
    commit_ts: int = 0
    client: str = ""


class ObservedPairs(MemoryStorageAdapter):
    """A key-value state that reports every change to a write record to the checker."""

    def __init__(self, storage: MemoryStorage, judge: HistoryChecker) -> None:
        super().__init__(storage)
        self._judge = judge

    def put(self, key: bytes, value: bytes, family: ColumnFamily = ColumnFamily.DEFAULT) -> None:
        if family is ColumnFamily.WRITE:
            self._judge.see_record(key, value, self.get(key, family), self)
        super().put(key, value, family)

    def delete(self, key: bytes, family: ColumnFamily = ColumnFamily.DEFAULT) -> None:
        if family is ColumnFamily.WRITE:
            self._judge.see_deletion(key, self.get(key, family))
        super().delete(key, family)


class HistoryChecker:
    def __init__(self, world: World) -> None:
        self.versions: dict[bytes, list[Version]] = {}
        self.transfers: list[Transfer] = []
        self.safe_point = 0
        self.reads = 0
        self._world = world
        self._commits: dict[int, int] = {}  # start timestamp -> commit timestamp
        self._seen: dict[bytes, int] = {}  # the highest version of each key that any client has read or committed
        self._snapshots: list[tuple[int, dict[bytes, Value | None]]] = []
        self.newest_commit = 0  # the highest commit timestamp that any client has observed

    # ---- writes to the store ----

    def see_record(self, place: bytes, record: bytes, before: bytes | None, pairs: ObservedPairs) -> None:
        encoded, commit_ts = split_versioned_key(place)
        write = decode_write(record)
        old = decode_write(before) if before is not None else None
        key = keys.decode(encoded)[0]
        if old is not None and old.kind in (WriteKind.PUT, WriteKind.DELETE):
            if (old.kind, old.start_ts, old.short_value) != (write.kind, write.start_ts, write.short_value):
                raise InvariantViolation(
                    "committed data stays",
                    f"{key!r} had {old.kind.name} of {old.start_ts} at {commit_ts}, and gets {write.kind.name}",
                )
            return
        if write.kind is not WriteKind.PUT:
            return
        packed = write.short_value
        if packed is None:
            packed = pairs.get(versioned_key(encoded, write.start_ts)) or b""
        known = self._commits.setdefault(write.start_ts, commit_ts)
        if known != commit_ts:
            raise InvariantViolation(
                "one commit", f"{write.start_ts} is committed at {known}, and on {key!r} at {commit_ts}"
            )
        self._world.add_to_trace(f"commit {key!r} {write.start_ts} {commit_ts}")
        insort(self.versions.setdefault(key, []), Version(commit_ts, write.start_ts, unpack(packed)))

    def see_deletion(self, place: bytes, before: bytes | None) -> None:
        if before is None or decode_write(before).kind is not WriteKind.PUT:
            return
        encoded, commit_ts = split_versioned_key(place)
        versions = self.versions[keys.decode(encoded)[0]]
        newer = next((one for one in versions if one.commit_ts > commit_ts), None)
        if newer is None or newer.commit_ts > self.safe_point:
            raise InvariantViolation("committed data stays", f"the version of {place!r} at {commit_ts} is dropped")

    # ---- client observations ----

    def expect(self, key: bytes) -> int:
        """Return the minimum version that a read of the latest value must see if it starts now."""
        return self._seen.get(key, 0)

    def see_newest(self, key: bytes, value: Value | None, expected: int) -> None:
        self.reads += 1
        version = value.version if value is not None else 0
        if version < expected:
            raise InvariantViolation(
                "reads never go back", f"the newest version of {key!r} is {version}, it was {expected} before"
            )
        if value is not None:
            self._remember(key, value)

    def see_snapshot(self, at: int, seen: dict[bytes, Value | None]) -> None:
        """Record a snapshot read, to be checked at the end of the simulation."""
        self.reads += 1
        self._snapshots.append((at, seen))
        for key, value in seen.items():
            if value is not None:
                self._remember(key, value)

    def see_begin(self, start_ts: int, floor: int) -> None:
        """Check a start timestamp against `floor`, the value of `newest_commit` before the timestamp was requested."""
        if start_ts < floor:
            raise InvariantViolation(
                "commits are in the past", f"a transaction begins at {start_ts}, after a commit at {floor}"
            )

    def record_outcome(self, transfer: Transfer, told: str, commit_ts: int = 0) -> None:
        transfer.told, transfer.commit_ts = told, commit_ts
        if told == "committed":
            for key, value in transfer.wrote.items():
                self._remember(key, value)

    def _remember(self, key: bytes, value: Value) -> None:
        if value.version > self._seen.get(key, 0):
            self._seen[key] = value.version
            self.newest_commit = max(self.newest_commit, self._commits.get(value.writer, 0))

    # ---- final checks ----

    def judge(self) -> None:
        for transfer in self.transfers:
            self._judge_transfer(transfer)
        for key, versions in self.versions.items():
            for older, newer in pairwise(versions):
                if newer.value.version != older.value.version + 1:
                    raise InvariantViolation("no lost updates", f"{key!r} has {older}, then {newer}")
        for at, seen in self._snapshots:
            self._judge_snapshot(at, seen)

    def _judge_transfer(self, transfer: Transfer) -> None:
        commit_ts = self._commits.get(transfer.start_ts, 0)
        if transfer.told == "failed" and commit_ts:
            raise InvariantViolation("reported outcomes are correct", f"{transfer} is committed at {commit_ts}")
        if transfer.told == "committed" and commit_ts != transfer.commit_ts:
            raise InvariantViolation(
                "reported outcomes are correct", f"{transfer} is committed at {commit_ts or 'no time'}"
            )
        if not commit_ts:
            return
        missing = [key for key in transfer.wrote if not self._has(key, transfer.start_ts)]
        if missing:
            raise InvariantViolation(
                "all or nothing", f"{_short(transfer)} at {commit_ts}: {len(missing)} keys are missing: {missing[:3]}"
            )

    def _has(self, key: bytes, start_ts: int) -> bool:
        return any(version.start_ts == start_ts for version in self.versions.get(key, ()))

    def _judge_snapshot(self, at: int, seen: dict[bytes, Value | None]) -> None:
        for key, value in seen.items():
            versions = self.versions.get(key, [])
            place = bisect_right(versions, at, key=lambda version: version.commit_ts)
            wanted = versions[place - 1].value if place else None
            if wanted != value:
                raise InvariantViolation(
                    "consistent snapshots",
                    f"a reader at {at} saw {value} of {key!r}, and not {wanted}: {versions[place - 1 : place + 1]}",
                )


def _short(transfer: Transfer) -> str:
    told = transfer.told or "no outcome reported"
    return f"transaction {transfer.start_ts} of {transfer.client} on {len(transfer.wrote)} keys ({told})"
