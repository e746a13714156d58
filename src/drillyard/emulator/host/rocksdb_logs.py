"""Read-only checks for corruption in RocksDB's log files that RocksDB itself would hang on or overlook.

The write-ahead log (WAL) and the MANIFEST consist of records in 32 KiB blocks. Each record has a seven-byte header
with a checksum, a length and a type. Three kinds of damage are detected:

- A corrupt header whose type happens to be *recyclable*. RocksDB normally skips from a corrupt header to the next
  block, but on this type it loops forever while holding the GIL (facebook/rocksdb issues 11968 and 13333; seen with
  9.8.4). The emulator never enables log recycling, so this type always indicates corruption.
- An all-zero header. RocksDB treats it as padding and silently continues with the next block. After a power loss, the
  zeros may instead be a page that was never written, and later writes would be recovered without the earlier ones.
  The emulator's logs are never padded this way, so such a header marks the end of a WAL.
- A MANIFEST record with a bad checksum. RocksDB treats it as a torn final write and opens an earlier state of the
  database. That loses committed SST files whose WALs have already been deleted. To detect this, compare
  `intact_length` with the MANIFEST's length at its last fsync.

The header scan does not verify checksums, so it visits every header that RocksDB might read, and possibly more. All
other corruption is left for RocksDB to detect.
"""

from __future__ import annotations

import struct
from collections.abc import Callable
from pathlib import Path

_BLOCK = 32 << 10
_HEADER = struct.Struct("<IHB")
_VALID_RECORD_TYPES = frozenset((1, 2, 3, 4))
_RECYCLABLE = frozenset((5, 6, 7, 8, 11, 131))


def find_recyclable_header(log: Path) -> int | None:
    """Return the offset of the first header that would make RocksDB hang, or None if there is none."""
    return _find_header(log, lambda length, kind: kind in _RECYCLABLE)


def find_truncation_offset(log: Path) -> int | None:
    """Return the offset at which to truncate a WAL (its first recyclable or all-zero header), or None."""
    return _find_header(log, lambda length, kind: kind in _RECYCLABLE or (kind == 0 and length == 0))


def intact_length(log: Path) -> int:
    """Return the length of the longest prefix of the file that contains only valid records."""
    content = log.read_bytes()
    offset = 0
    while offset + _HEADER.size <= len(content):
        left = _BLOCK - offset % _BLOCK
        if left < _HEADER.size:
            offset += left  # no room for a header, so the rest of the block is padding
            continue
        masked, length, kind = _HEADER.unpack_from(content, offset)
        body = content[offset + 6 : offset + _HEADER.size + length]  # the checksum also covers the type byte
        if kind not in _VALID_RECORD_TYPES or _HEADER.size + length > left or len(body) != length + 1:
            return offset
        if _mask_crc(_crc32c(body)) != masked:
            return offset
        offset += _HEADER.size + length
    return min(offset, len(content))


def _mask_crc(crc: int) -> int:
    """Mask a CRC as RocksDB does before storing it, which keeps checksums reliable on data that contains CRCs."""
    return ((crc >> 15 | crc << 17) + 0xA282EAD8) & 0xFFFFFFFF


def _crc32c(data: bytes) -> int:
    crc = 0xFFFFFFFF
    for byte in data:
        crc = _CRC32C[(crc ^ byte) & 0xFF] ^ crc >> 8
    return crc ^ 0xFFFFFFFF


def _crc_table_entry(byte: int) -> int:
    for _ in range(8):
        byte = byte >> 1 ^ (0x82F63B78 if byte & 1 else 0)
    return byte


_CRC32C = tuple(_crc_table_entry(byte) for byte in range(256))


def _find_header(log: Path, is_wanted: Callable[[int, int], bool]) -> int | None:
    with log.open("rb") as file:
        start = 0
        while block := file.read(_BLOCK):
            offset = _find_in_block(block, is_wanted)
            if offset is not None:
                return start + offset
            start += len(block)
    return None


def _find_in_block(block: bytes, is_wanted: Callable[[int, int], bool]) -> int | None:
    offset, last = 0, len(block) - _HEADER.size
    while offset <= last:
        _, length, kind = _HEADER.unpack_from(block, offset)
        if is_wanted(length, kind):
            return offset
        offset += _HEADER.size + length  # a corrupt length may overshoot the block; RocksDB then skips the rest too
    return None
