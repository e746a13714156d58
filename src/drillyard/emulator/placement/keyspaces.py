"""Keyspace management. Each API v2 client works within one keyspace, and other clients do not use keyspaces.

As in the real PD, a keyspace is stored in etcd and indexed by both id and name. The default keyspace is created at
bootstrap, which `pd-recover` skips, and its state cannot be changed. The caller commits the etcd revision.
"""

from __future__ import annotations

import re

from google.protobuf.message import DecodeError

from drillyard.emulator.placement import etcd_keys
from drillyard.emulator.placement.etcd.store import EtcdRange, EtcdStore, KeyValue
from drillyard.wire import drillpb
from drillyard.wire.keys import encode

DEFAULT = "DEFAULT"
LAST_ID = etcd_keys.MAX_KEYSPACES - 1
STATES = ("ENABLED", "DISABLED", "ARCHIVED", "TOMBSTONE")
NOT_FOUND = "keyspace does not exist"
EXISTS = "keyspace already exists"
_STATE_TRANSITIONS = {0: (0, 1), 1: (0, 1, 2), 2: (2, 3), 3: (3,)}  # allowed state transitions, as indexes into STATES
_NAME = re.compile(r"[-A-Za-z0-9_]+")


class KeyspaceRefused(Exception):
    """A keyspace request was rejected. The message matches the real PD's."""


class Keyspaces:
    def __init__(self, store: EtcdStore, cluster_id: int) -> None:
        self._store = store
        self._cluster_id = cluster_id

    def apply(self, command: drillpb.PdKeyspaceCommand) -> drillpb.PdKeyspace:
        if command.is_new:
            config = {entry.key: entry.value for entry in command.config}
            return self._create(command.name, config, command.now_s)
        keyspace = self.get_by_name(command.name)
        if command.HasField("state"):
            self._set_state(keyspace, command.state, command.now_s)
        for entry in command.config:
            if entry.HasField("value"):
                keyspace.config[entry.key] = entry.value
            else:
                keyspace.config.pop(entry.key, None)
        return self._put(keyspace)

    # ---- reading ----

    def get(self, keyspace_id: int) -> drillpb.PdKeyspace:
        kept = self._store.get(etcd_keys.keyspace(self._cluster_id, keyspace_id))
        keyspace = None if kept is None else _decode_keyspace(kept)
        if keyspace is None:
            raise KeyspaceRefused(NOT_FOUND)
        return keyspace

    def get_by_name(self, name: str) -> drillpb.PdKeyspace:
        kept = self._store.get(etcd_keys.keyspace_id(self._cluster_id, name))
        if kept is None or not kept.value.isdigit():
            raise KeyspaceRefused(NOT_FOUND)
        return self.get(int(kept.value))

    def range(self, start_id: int = 0, limit: int = 0) -> list[drillpb.PdKeyspace]:
        """Return the keyspaces in id order, starting at `start_id`. A `limit` of 0 means no limit."""
        if start_id > LAST_ID:
            raise KeyspaceRefused(f"startID of the scan {start_id} exceeds spaceID Max {LAST_ID}")
        end = etcd_keys.keyspaces(self._cluster_id)[:-1] + b"0"
        kept = self._store.range(EtcdRange(etcd_keys.keyspace(self._cluster_id, start_id), end), limit)
        return [keyspace for each in kept if (keyspace := _decode_keyspace(each)) is not None]

    # ---- writing ----

    def add_default(self, now_s: int) -> None:
        """Create the default keyspace if it does not exist."""
        if self._store.get(etcd_keys.keyspace(self._cluster_id, 0)) is None:
            self._put(drillpb.PdKeyspace(name=DEFAULT, created_at=now_s, state_changed_at=now_s))

    def _create(self, name: str, config: dict[str, str], now_s: int) -> drillpb.PdKeyspace:
        if not _NAME.fullmatch(name):
            raise KeyspaceRefused(f"illegal keyspace name {name}, should contain only alphanumerical and underline")
        if name == DEFAULT:
            raise KeyspaceRefused(f"illegal keyspace name {name}, collides with default keyspace name")
        if self._store.get(etcd_keys.keyspace_id(self._cluster_id, name)) is not None:
            raise KeyspaceRefused(EXISTS)
        keyspace_id = 1 + max((each.id for each in self.range()), default=0)
        if keyspace_id > LAST_ID:
            raise KeyspaceRefused(f"illegal keyspace id {keyspace_id}, larger than spaceID Max {LAST_ID}")
        keyspace = drillpb.PdKeyspace(
            id=keyspace_id, name=name, created_at=now_s, state_changed_at=now_s, config=config
        )
        return self._put(keyspace)

    @staticmethod
    def _set_state(keyspace: drillpb.PdKeyspace, state: int, now_s: int) -> None:
        if keyspace.id == 0:
            raise KeyspaceRefused("cannot modify default keyspace's state")
        if state not in _STATE_TRANSITIONS.get(keyspace.state, ()):
            names = [STATES[each] if each < len(STATES) else str(each) for each in (keyspace.state, state)]
            raise KeyspaceRefused(f"cannot change keyspace state from {names[0]} to {names[1]}")
        if state != keyspace.state:
            keyspace.state, keyspace.state_changed_at = state, now_s

    def _put(self, keyspace: drillpb.PdKeyspace) -> drillpb.PdKeyspace:
        self._store.put(etcd_keys.keyspace_id(self._cluster_id, keyspace.name), str(keyspace.id).encode())
        record = keyspace.SerializeToString(deterministic=True)
        self._store.put(etcd_keys.keyspace(self._cluster_id, keyspace.id), record)
        return keyspace


def key_ranges(keyspace_id: int) -> list[tuple[bytes, bytes]]:
    """Return the keyspace's two encoded key ranges: raw and transactional."""
    firsts = [(ord(mode) << 24) + keyspace_id for mode in "rx"]
    return [(encode(first.to_bytes(4, "big")), encode((first + 1).to_bytes(4, "big"))) for first in firsts]


def _decode_keyspace(kept: KeyValue) -> drillpb.PdKeyspace | None:
    """Decode a keyspace record, or return None if it is malformed (etcd clients can write arbitrary values)."""
    try:
        return drillpb.PdKeyspace.FromString(kept.value)
    except DecodeError:
        return None
