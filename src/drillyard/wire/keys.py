"""The memcomparable and hexadecimal key encodings.

Transactional clients and PD compare keys in memcomparable form. The key is split into groups of eight bytes, and each
group is followed by a marker byte: 255 minus the number of padding zeros. The last group is always padded. The
encoding preserves order, and no encoded key is a prefix of another.

PD prints keys as upper-case hex. RawKV keys are not encoded. The caller must know which form a key is in.
"""

from __future__ import annotations

GROUP = 8
_MARKER = 255
_ENDINGS = [
    bytes(padding) + bytes([_MARKER - padding]) for padding in range(GROUP, 0, -1)
]  # padding and marker, indexed by the length of the last group

PROBE_PREFIX = b"\xff\xff\xffdrillyard/probe/"  # reserved for Drillyard's probes, at the end of the key space
# To probe a region that does not contain `PROBE_PREFIX`, these bytes are appended to the region's start key.
REGION_PROBE_PREFIX = b"\x00drillyard/probe/"
# Where the default keyspace's raw and transactional ranges begin and end. Real PD keeps regions split at these keys.
KEYSPACE_BOUNDS = (b"r\0\0\0", b"r\0\0\1", b"x\0\0\0", b"x\0\0\1")


class BadKey(ValueError):
    """The input is not a validly encoded key."""


def encode(plain: bytes) -> bytes:
    """Return the memcomparable encoding of a key."""
    groups = [plain[start : start + GROUP] for start in range(0, len(plain) + 1, GROUP)]
    return b"\xff".join(groups) + _ENDINGS[len(plain) % GROUP]


def decode(encoded: bytes) -> tuple[bytes, bytes]:
    """Decode the key at the start of `encoded`. Return the plain key and the remaining bytes."""
    plain = bytearray()
    for start in range(0, len(encoded), GROUP + 1):
        group = encoded[start : start + GROUP + 1]
        if len(group) <= GROUP:
            break
        padding = _MARKER - group[GROUP]
        if padding > GROUP:
            raise BadKey(
                f"byte {start + GROUP} of an encoded key is {group[GROUP]}; a marker is {_MARKER - GROUP} to 255"
            )
        if padding == 0:
            plain += group[:GROUP]
            continue
        if any(group[GROUP - padding : GROUP]):
            raise BadKey(f"padding before byte {start + GROUP} of an encoded key is not zero")
        return bytes(plain + group[: GROUP - padding]), encoded[start + GROUP + 1 :]
    raise BadKey(f"an encoded key ends early, after {len(encoded)} bytes")


def first_key_at_or_after(bound: bytes) -> bytes:
    """Return the smallest plain key whose encoding is at least `bound`.

    `bound` need not be a valid encoding, because RawKV splits regions at plain keys.
    """
    plain = b""
    while len(bound) > GROUP and bound[GROUP] == _MARKER:
        plain, bound = plain + bound[:GROUP], bound[GROUP + 1 :]
    length = len(bound[:GROUP].rstrip(b"\0"))
    # the key's marker byte must reach the marker in `bound`, or exceed it if `bound` continues
    if len(bound) > GROUP:
        length = max(length, bound[GROUP] - (_MARKER - GROUP) + (len(bound) > GROUP + 1))
    return plain + bound[:length]


def to_hex(key: bytes) -> str:
    """Format a key as upper-case hex, as PD does."""
    return key.hex().upper()


def from_hex(text: str) -> bytes:
    if len(text) % 2 or text.strip("0123456789abcdefABCDEF"):
        raise BadKey(f"{text!r} is not a key in hexadecimal")
    return bytes.fromhex(text)
