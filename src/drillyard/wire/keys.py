"""How keys are written where plain bytes will not do.

Transactional clients and PD compare keys in the memcomparable form: groups of eight bytes, each followed by a marker
byte of 255 minus the count of padding zeros; the last group always has padding. The order of the encoded keys is the
order of the plain ones, and no encoded key is a prefix of another. PD prints keys as upper-case hex.
RawKV keys are plain everywhere. Nothing here knows which of the two a key is.
"""

from __future__ import annotations

GROUP = 8
_MARKER = 255
_ENDINGS = [
    bytes(padding) + bytes([_MARKER - padding]) for padding in range(GROUP, 0, -1)
]  # by the last group's length

PROBE_PREFIX = b"\xff\xff\xffdrillyard/probe/"  # the keys that are ours, at the end of the key space
INNER_PREFIX = b"\x00drillyard/probe/"  # behind the start of a region that does not hold the reserved prefix


class BadKey(ValueError):
    """Bytes or text that no key is written as."""


def encode(plain: bytes) -> bytes:
    """The memcomparable form of a key."""
    groups = [plain[start : start + GROUP] for start in range(0, len(plain) + 1, GROUP)]
    return b"\xff".join(groups) + _ENDINGS[len(plain) % GROUP]


def decode(encoded: bytes) -> tuple[bytes, bytes]:
    """The plain key at the start of `encoded`, and what follows it."""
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


def first_from(bound: bytes) -> bytes:
    """The smallest plain key whose encoded form is not below `bound`. A region may end at any bytes: RawKV splits at
    plain keys."""
    plain = b""
    while len(bound) > GROUP and bound[GROUP] == _MARKER:
        plain, bound = plain + bound[:GROUP], bound[GROUP + 1 :]
    length = len(bound[:GROUP].rstrip(b"\0"))
    if len(bound) > GROUP:  # the marker grows with the length, and nothing follows it
        length = max(length, bound[GROUP] - (_MARKER - GROUP) + (len(bound) > GROUP + 1))
    return plain + bound[:length]


def to_hex(key: bytes) -> str:
    """As PD prints keys."""
    return key.hex().upper()


def from_hex(text: str) -> bytes:
    if len(text) % 2 or any(character not in "0123456789abcdefABCDEF" for character in text):
        raise BadKey(f"{text!r} is not a key in hexadecimal")
    return bytes.fromhex(text)
