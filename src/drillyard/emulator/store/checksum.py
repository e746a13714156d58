"""CRC-64 for the RawKV checksum, which is the XOR of the CRCs of all pairs (TiKV's `Crc64_Xor`).

The variant is CRC-64/XZ: the reflected ECMA-182 polynomial, with all ones as the initial value and the final XOR. The
order of the pairs does not affect the checksum. This implementation processes only a few megabytes per second, so
callers should feed it large inputs in chunks.
"""

from __future__ import annotations

_POLYNOMIAL = 0xC96C5795D7870F42
_ONES = (1 << 64) - 1


def _table_entry(byte: int) -> int:
    for _ in range(8):
        byte = byte >> 1 ^ (_POLYNOMIAL if byte & 1 else 0)
    return byte


_TABLE = tuple(_table_entry(byte) for byte in range(256))


class Crc64:
    """An incremental CRC-64/XZ calculator."""

    __slots__ = ("_state",)

    def __init__(self) -> None:
        self._state = _ONES

    def update(self, piece: bytes) -> None:
        state, table = self._state, _TABLE
        for byte in piece:
            state = table[(state ^ byte) & 0xFF] ^ state >> 8
        self._state = state

    @property
    def value(self) -> int:
        return self._state ^ _ONES
