"""Convert RawKV keys between user keys, wire keys (sent in requests) and region keys (used as region boundaries).

With API version 1 the three forms are identical. With version 2, the wire key is prefixed with `r` and the ID of the
default keyspace, and the region key is the memcomparable encoding of the wire key. An unbounded range covers the
RawKV data of all keyspaces.
"""

from __future__ import annotations

from drillyard.wire import keys as codec
from drillyard.wire import kvrpcpb

_SPACE, _BEHIND_SPACE = b"r\0\0\0", b"r\0\0\1"


class RawKeys:
    """The key codec for API version 1, which leaves keys unchanged."""

    api_version = kvrpcpb.APIVersion.V1

    def sent(self, key: bytes) -> bytes:
        return key

    def sent_range(self, start: bytes, end: bytes) -> tuple[bytes, bytes]:
        """Convert a range of user keys to wire keys. An empty `end` means no upper bound."""
        return start, end

    def received(self, key: bytes) -> bytes:
        return key

    def place(self, sent: bytes) -> bytes:
        """Convert a wire key to the form used in region boundaries."""
        return sent

    def at(self, place: bytes) -> bytes:
        """Convert a region boundary to a wire key, for example to continue a scan in the next region."""
        return place


class KeyspaceKeys(RawKeys):
    """The key codec for the default keyspace of API version 2."""

    api_version = kvrpcpb.APIVersion.V2

    def sent(self, key: bytes) -> bytes:
        return _SPACE + key

    def sent_range(self, start: bytes, end: bytes) -> tuple[bytes, bytes]:
        if not start and not end:
            return b"r", b"s"
        return _SPACE + start, _SPACE + end if end else _BEHIND_SPACE

    def received(self, key: bytes) -> bytes:
        return key.removeprefix(_SPACE)

    def place(self, sent: bytes) -> bytes:
        return codec.encode(sent)

    def at(self, place: bytes) -> bytes:
        return codec.decode(place)[0]
