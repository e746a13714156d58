"""Writes that go through a region's Raft log and change nothing that a client can read. Pure.

Each deletes a key that nobody has written: it has our prefix and a random end. API version 2 takes RawKV only behind
`r`, so in the other regions the write is the transactional deletion of the range with that one key.
"""

from __future__ import annotations

import contextlib
from typing import Any

from drillyard.wire import keys, kvrpcpb, services
from drillyard.wire.method import Method

Write = tuple[Method[Any, Any], Any]

_V1, _V2 = kvrpcpb.APIVersion.V1, kvrpcpb.APIVersion.V2
_RAW = b"r"
_REQUEST_VERSIONS = {_RAW: _V2, b"x": _V2, b"m": _V1, b"t": _V1}  # on a store of version 2, by a key's first byte
_LONGEST_STEM = 1024  # stores refuse keys above `storage.max-key-size`, 8 KiB by default
_KEYSPACE_BYTES = 4  # with the first byte


def empty_write(start: bytes, end: bytes, nonce: bytes, *, is_version_2: bool) -> Write | None:
    """For the region with these bounds. None: it has no room for a key of ours."""
    ours = keys.INNER_PREFIX + nonce
    if not is_version_2:
        key = _short(start) + ours
        is_inside = start <= key and (not end or key < end)
        return (services.TIKV.RawDelete, kvrpcpb.RawDeleteRequest(key=key)) if is_inside else None
    stems = list(_REQUEST_VERSIONS)
    with contextlib.suppress(keys.BadKey):
        stems.append(_short(keys.decode(start)[0]))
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


def _short(start: bytes) -> bytes:
    """`start`, or for a long one the first short key behind it."""
    if len(start) <= _LONGEST_STEM:
        return start
    head = start[:_LONGEST_STEM].rstrip(b"\xff")
    return head[:-1] + bytes([head[-1] + 1]) if head else head
