"""Value encoding for stores that have `storage.enable-ttl` set (API version V1TTL).

Each value has an eight-byte suffix with its expiry time in Unix seconds, where 0 means that the value never expires.
Stores without TTL write no suffix. The current time is always passed as an argument. Time-dependent log entries
record the time, so that all replicas get the same result.
"""

from __future__ import annotations

import struct

from msgspec import Struct

_EXPIRY = struct.Struct(">Q")
NEVER = 0
MAX_EXPIRY_S = (1 << 64) - 1  # later expiry times are clamped to this value


class ExpiringValue(Struct, frozen=True):
    """A value and its expiry time."""

    value: bytes
    expires_s: int

    def is_expired(self, now_s: int) -> bool:
        return self.expires_s != NEVER and self.expires_s <= now_s


def pack(value: bytes, expires_s: int) -> bytes:
    return value + _EXPIRY.pack(expires_s)


def unpack(packed: bytes) -> ExpiringValue:
    """Split a stored value into the value and its expiry time. Raise ValueError if it is too short."""
    if len(packed) < _EXPIRY.size:
        raise ValueError(f"a value of {len(packed)} bytes carries no expiry")
    return ExpiringValue(packed[: -_EXPIRY.size], _EXPIRY.unpack_from(packed, len(packed) - _EXPIRY.size)[0])


def unexpired_value(packed: bytes | None, now_s: int) -> bytes | None:
    """Return the value without its expiry suffix, or None if it is missing or has expired."""
    if packed is None:
        return None
    expiring = unpack(packed)
    return None if expiring.is_expired(now_s) else expiring.value


def expiry_time(ttl_s: int, now_s: int) -> int:
    """Return the expiry time of a value written at `now_s`. A TTL of 0 means that it never expires."""
    return min(now_s + ttl_s, MAX_EXPIRY_S) if ttl_s else NEVER


def pack_time(now_s: int) -> bytes:
    return _EXPIRY.pack(now_s)


def unpack_time(packed: bytes) -> int:
    """Decode a Unix time. Raise ValueError if `packed` has the wrong length."""
    if len(packed) != _EXPIRY.size:
        raise ValueError(f"an encoded time must be {_EXPIRY.size} bytes long, not {len(packed)}")
    return int(_EXPIRY.unpack(packed)[0])
