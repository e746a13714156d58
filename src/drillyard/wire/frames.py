"""Coalesce consecutive HTTP/2 DATA frames of a stream before h2 parses them.

client-go sends most requests in separate frames, and h2 takes longer to parse a frame than a store takes to serve a
get request. Coalescing is safe because DATA frame boundaries have no meaning in HTTP/2, and flow control counts the
same bytes either way. Incomplete frames and frames with flags pass through unchanged. Validation is left to h2.
"""

from __future__ import annotations

import struct

PREFACE_BYTES = 24  # length of the client connection preface, which precedes the first frame
_HEADER = struct.Struct(">I5s")  # (length and type, flags and stream ID)
_HEADER_BYTES = _HEADER.size


class DataFrameCoalescer:
    """Coalesces the incoming DATA frames of one connection."""

    __slots__ = ("_bytes_to_next_frame", "_header", "_max_frame")

    def __init__(self, max_frame: int, preface_bytes: int = 0) -> None:
        self._max_frame = max_frame
        self._bytes_to_next_frame = preface_bytes  # bytes until the next frame begins
        self._header = b""  # a partial frame header, buffered until the rest arrives

    def coalesce(self, data: bytes) -> bytes:
        data = self._header + data
        place, size = self._bytes_to_next_frame, len(data)
        parts: list[bytes] = []
        copied = 0
        while place + _HEADER_BYTES <= size:
            first, address = _HEADER.unpack_from(data, place)
            end = place + _HEADER_BYTES + (first >> 8)
            if not first & 0xFF and not address[0] and data.startswith(address, end + 4):
                payload, last = self._join_consecutive(data, place, address)
                if last > end:
                    parts += data[copied:place], _HEADER.pack(len(payload) << 8, address), payload
                    copied = end = last
            place = end
        self._bytes_to_next_frame, self._header = (place - size, b"") if place >= size else (0, data[place:])
        return b"".join((*parts, data[copied:place]))

    def _join_consecutive(self, data: bytes, place: int, address: bytes) -> tuple[bytes, int]:
        """Join the consecutive, complete DATA frames at offset `place` that have the same flags and stream.

        Return the joined payload and the offset after the last frame.
        """
        limit, payloads = min(len(data), place + self._max_frame), []
        while place + _HEADER_BYTES <= limit:
            first, other = _HEADER.unpack_from(data, place)
            end = place + _HEADER_BYTES + (first >> 8)
            if first & 0xFF or other != address or end > limit:
                break
            payloads.append(data[place + _HEADER_BYTES : end])
            place = end
        return b"".join(payloads), place
