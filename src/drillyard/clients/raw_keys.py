"""Convert RawKV keys between user keys, wire keys (sent in requests) and region keys (used as region boundaries).

With API version 1 the three forms are identical. With version 2, the wire key is prefixed with `r` and the ID of the
default keyspace, and the region key is the memcomparable encoding of the wire key. An unbounded range covers the
RawKV data of all keyspaces.
"""

from __future__ import annotations

from drillyard.wire import keys as codec
from drillyard.wire import kvrpcpb

_KEYSPACE_PREFIX, _KEYSPACE_END = b"r\0\0\0", b"r\0\0\1"


class RawKeyCodec:
    """The key codec for API version 1, which leaves keys unchanged."""

    api_version = kvrpcpb.APIVersion.V1

    def to_wire(self, key: bytes) -> bytes:
        return key

    def range_to_wire(self, start: bytes, end: bytes) -> tuple[bytes, bytes]:
        """Convert a range of user keys to wire keys. An empty `end` means no upper bound."""
        return start, end

    def from_wire(self, key: bytes) -> bytes:
        return key

    def to_region_key(self, sent: bytes) -> bytes:
        """Convert a wire key to the form used in region boundaries."""
        return sent

    def from_region_key(self, place: bytes) -> bytes:
        """Convert a region boundary to a wire key, for example to continue a scan in the next region."""
        return place


class KeyspaceKeyCodec(RawKeyCodec):
    """The key codec for the default keyspace of API version 2."""

    api_version = kvrpcpb.APIVersion.V2

    def to_wire(self, key: bytes) -> bytes:
        return _KEYSPACE_PREFIX + key

    def range_to_wire(self, start: bytes, end: bytes) -> tuple[bytes, bytes]:
        if not start and not end:
            return b"r", b"s"
        return _KEYSPACE_PREFIX + start, _KEYSPACE_PREFIX + end if end else _KEYSPACE_END

    def from_wire(self, key: bytes) -> bytes:
        return key.removeprefix(_KEYSPACE_PREFIX)

    def to_region_key(self, sent: bytes) -> bytes:
        return codec.encode(sent)

    def from_region_key(self, place: bytes) -> bytes:
        return codec.decode(place)[0]
