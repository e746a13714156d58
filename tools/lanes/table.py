"""The lanes in tests/lanes.toml, and which lane a test belongs to."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Literal

import msgspec

ROOT = Path(__file__).resolve().parents[2]
TABLE = ROOT / "tests" / "lanes.toml"
LONG = "long"


class Lane(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The comment at the top of tests/lanes.toml describes the fields."""

    about: str
    run_by: Literal["gate", "full", "request"]
    workers: int | Literal["auto"]
    tests: tuple[str, ...] = ()
    prepare: tuple[str, ...] = ()
    max_servers: int | None = None


def read_lanes(path: Path = TABLE) -> dict[str, Lane]:
    return msgspec.toml.decode(path.read_bytes(), type=dict[str, Lane])


def covers(entry: str, test: str) -> bool:
    """True if `entry` is `test` itself, or the folder, file or parametrized function that contains it."""
    return test == entry or test.startswith((f"{entry}/", f"{entry}::", f"{entry}["))


def lane_of(test: str, lanes: Mapping[str, Lane]) -> str | None:
    """The lane with the most specific entry for `test`, which is a path or a pytest id relative to tests/."""
    matches = [(len(entry), name) for name, lane in lanes.items() for entry in lane.tests if covers(entry, test)]
    return max(matches)[1] if matches else None
