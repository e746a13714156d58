"""Builds no-op writes, which go through a region's Raft log without changing any data that clients can read.

Each write deletes a nonexistent key made from Drillyard's reserved prefix and a random suffix. TiKV's API V2 allows
RawKV only on keys that start with `r`. In regions without such keys, the write is instead a transactional range
deletion that covers only the nonexistent key.
"""

from __future__ import annotations

import contextlib
from typing import Any

from drillyard.wire import keys, kvrpcpb, services
from drillyard.wire.method import Method

Write = tuple[Method[Any, Any], Any]

_V1, _V2 = kvrpcpb.APIVersion.V1, kvrpcpb.APIVersion.V2
_RAW = b"r"
# Maps the first byte of a key to the API version that requests for that key must use on an API V2 store.
_REQUEST_VERSIONS = {_RAW: _V2, b"x": _V2, b"m": _V1, b"t": _V1}
_MAX_PREFIX_BYTES = 1024  # stores reject keys longer than `storage.max-key-size` (8 KiB by default)
_KEYSPACE_BYTES = 4  # length of the keyspace prefix, including the mode byte


def empty_write(start: bytes, end: bytes, nonce: bytes, *, is_version_2: bool) -> Write | None:
    """Return a no-op write for the region [start, end), or None if no probe key fits in that range."""
    ours = keys.REGION_PROBE_PREFIX + nonce
    if not is_version_2:
        key = _shorten_key(start) + ours
        is_inside = start <= key and (not end or key < end)
        return (services.TIKV.RawDelete, kvrpcpb.RawDeleteRequest(key=key)) if is_inside else None
    stems = list(_REQUEST_VERSIONS)
    with contextlib.suppress(keys.BadKey):
        stems.append(_shorten_key(keys.decode(start)[0]))
    for stem in stems:
        key = stem.ljust(_KEYSPACE_BYTES, b"\0") + ours
        behind = key + b"\0"
        if key[:1] not in _REQUEST_VERSIONS or keys.encode(key) < start or (end and keys.encode(behind) >= end):
            continue
        context = kvrpcpb.Context(api_version=_REQUEST_VERSIONS[key[:1]])
        if key.startswith(_RAW):
            return services.TIKV.RawDelete, kvrpcpb.RawDeleteRequest(context=context, key=key)
        return services.TIKV.KvDeleteRange, kvrpcpb.DeleteRangeRequest(context=context, start_key=key, end_key=behind)
    return None


def _shorten_key(start: bytes) -> bytes:
    """Return `start` if it is short enough, otherwise the first sufficiently short key after it."""
    if len(start) <= _MAX_PREFIX_BYTES:
        return start
    head = start[:_MAX_PREFIX_BYTES].rstrip(b"\xff")
    return head[:-1] + bytes([head[-1] + 1]) if head else head
