"""Expand placeholders such as `<tikv1>` in a URL path or JSON text to that member's store ID."""

from __future__ import annotations

import re
from collections.abc import Mapping

_NAME = re.compile(r'("?)<([A-Za-z0-9][\w.-]*)>\1', re.ASCII)


def find_placeholders(text: str) -> list[str]:
    return list(dict.fromkeys(found[2] for found in _NAME.finditer(text)))


def expand_store_ids(text: str, ids: Mapping[str, int]) -> str:
    """Replace each placeholder with its store ID. A JSON string that contains only a placeholder becomes a number."""
    return _NAME.sub(lambda found: str(ids[found[2]]), text)
