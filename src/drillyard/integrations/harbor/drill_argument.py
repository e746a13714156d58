"""Passes a drill to the Drillyard container as one argument of its command, which the agent's container cannot see."""

from __future__ import annotations

import zlib
from base64 import urlsafe_b64decode, urlsafe_b64encode

from msgspec import json

from drillyard.drills.catalogue import DrillCopy, DrillSource
from drillyard.errors import Misuse

_COPY_PREFIX = "copy:"
MAX_CHARS = 120_000  # Linux limits one argument to 128 KiB


def encode_drill(drill: DrillSource) -> str:
    """Return a built-in drill's name, or a user's drill in Base64, because Compose would expand a `$` in its text."""
    if isinstance(drill, str):
        return drill
    argument = _COPY_PREFIX + urlsafe_b64encode(zlib.compress(json.encode(drill))).decode()
    if len(argument) > MAX_CHARS:
        size = f"{len(argument):,} characters when compressed, and the limit is {MAX_CHARS:,}"
        raise Misuse(
            f"the drill {drill.name} is too large for a Harbor task: {size}", "shorten it, or combine fewer drills"
        )
    return argument


def decode_drill(argument: str) -> DrillSource:
    if not argument.startswith(_COPY_PREFIX):
        return argument
    return json.decode(zlib.decompress(urlsafe_b64decode(argument.removeprefix(_COPY_PREFIX))), type=DrillCopy)
