"""Normalises PD responses by masking the values that always differ between clusters.

Names, IDs and ports are replaced by placeholders instead of being dropped, so a wrong value is still detected. Zero
timestamps are left as they are.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any

Json = Any
Part = tuple[str, str]  # a field's two differing values


# Replacements within strings: (pattern, placeholder, reason).
TEXTS: tuple[tuple[str, str, str], ...] = (
    (r"\d{4}-\d\d-\d\d[T ]\d\d:\d\d:\d\d(\.\d+)?( ?\+0000 UTC|Z)?( m=[+-][\d.]+)?", "<time>", "event time"),
    (r"v8\.1\.0(-alpha)?", "<version>", "the real PD is built from a pre-release commit"),
    (r"duration:[\d.µmns]+s?\b", "duration:<span>", "elapsed time"),
    (r"\(\d+\.?\d*[µmn]?s?\)", "(<span>)", "elapsed time"),
    (r"timeout: ?\d{10}", "timeout: <time>", "expiry time"),
    (r'"TTL": ?"\d+"', '"TTL": "<span>"', "the TTL counts down between the two responses"),
)
# Replacements for non-zero field values: field name -> (placeholder, reason).
FIELDS: Mapping[str, tuple[str, str]] = {
    "start_timestamp": ("<time>", "when the member was started"),
    "end_timestamp": ("<time>", "when an interval of statistics ended"),
    "last_heartbeat": ("<time>", "time of the store's last heartbeat"),
    "expired_at": ("<time>", "expiry time of a service safe point"),
    "created_at": ("<time>", "when the keyspace was made"),
    "create_timestamp": ("<time>", "when a placement rule was made"),
    "state_changed_at": ("<time>", "when the keyspace was last switched on or off"),
    "timestamp": ("<time>", "time of the scheduler's diagnosis"),
    "physical": ("<time>", "milliseconds of a timestamp"),
    "uptime": ("<span>", "how long the store has run"),
    "TTL": ("<span>", "the TTL counts down between the two responses; an infinite TTL is kept distinct"),
    "git_hash": ("<build>", "source commit"),
    "build_ts": ("<build>", "build time"),
    "deploy_path": ("<path>", "where the executable is"),
    "file": ("<path>", "where the log is"),
    "filename": ("<path>", "where the log is"),
    "data-dir": ("<path>", "where the data are"),
    "revision": ("<number>", "number of etcd writes so far"),
    "logical": ("<number>", "how many timestamps were granted in this millisecond"),
}
# These fields are timestamps if they exceed LONG_AGO_S, and histogram bucket bounds otherwise.
TIMES_OR_SIZES = ("start", "end")
LONG_AGO_S = 10**9
# Request prefixes whose lists are compared ignoring order, because a real PD builds them from a Go map or sorts them
# by a key that has ties.
UNORDERED = (
    "~/config/store",
    "~/hotspot",
    "~/labels",
    "~/operators",
    "~/regions",
    "~/schedulers",
    "~/stores",
    "~/trend",
    "GetAllStores",
    "SyncRegions",
)
ORDERED = ("~/regions/key", "~/regions/sibling", "~/regions/size", "~/regions/writeflow", "~/regions/range-holes")
ZERO = (0, "0", "", None, "0001-01-01T00:00:00Z")
MOST = (1 << 63) - 1


@dataclass(frozen=True, slots=True)
class Names:
    """Placeholders for one cluster's IDs, ports and directories. The leader is always renamed to pd0."""

    by_value: Mapping[str, str]
    leader: str = "pd0"

    def called(self, text: str) -> str:
        """Swap the leader's name with pd0 in `text`. Applying this twice restores the original."""
        exchanged = {self.leader: "pd0", "pd0": self.leader}
        return re.sub(r"\bpd\d\b", lambda found: exchanged.get(found[0], found[0]), text)

    def plain(self, text: str) -> str:
        for value, name in self.by_value.items():
            text = text.replace(value, name)
        text = self.called(text)
        for pattern, name, _ in TEXTS:
            text = re.sub(pattern, name, text)
        return text


def normal(value: Json, names: Names, key: str = "") -> Json:
    """Return the value with cluster-specific parts replaced by placeholders and member lists sorted by name."""
    if isinstance(value, dict):
        return {names.plain(field): normal(each, names, field) for field, each in value.items()}
    if isinstance(value, list):
        listed = [normal(each, names) for each in value]
        if listed and all(isinstance(each, dict) and "member_id" in each for each in listed):
            listed.sort(key=lambda each: str(each["name"]))  # PD sorts members by their random IDs
        return listed
    if key == "ttl" and _is_endless(value):
        return _endless(int(value))
    if key in FIELDS and value not in ZERO:
        return _endless(int(value)) if _is_endless(value) else FIELDS[key][0]
    if key in TIMES_OR_SIZES and isinstance(value, int) and value > LONG_AGO_S:
        return "<time>"
    if isinstance(value, bool) or value is None:
        return value
    if isinstance(value, int):
        return names.called(names.by_value[str(value)]) if str(value) in names.by_value else value
    if key == "initial-cluster":
        return ",".join(sorted(names.plain(each) for each in str(value).split(",")))
    return names.plain(value) if isinstance(value, str) else value


def is_unordered(path: str) -> bool:
    return path.startswith(UNORDERED) and not path.startswith(ORDERED)


def in_order(value: Json) -> Json:
    """Return the value with all lists sorted recursively."""
    if isinstance(value, dict):
        return {key: in_order(each) for key, each in value.items()}
    if isinstance(value, list):
        return sorted((in_order(each) for each in value), key=lambda each: json.dumps(each, sort_keys=True))
    return value


def _is_endless(value: Json) -> bool:
    return str(value).isdigit() and int(value) >= 1 << 62


def _endless(seconds: int) -> str:
    """Return the placeholder for an infinite TTL, which is either the int64 maximum or that minus the current time."""
    return "<endless, from now on>" if MOST - seconds > LONG_AGO_S else "<endless>"


def parts(value: Json, where: str = "body") -> dict[str, str]:
    """Flatten a response to a mapping from field path to value, including field order and list lengths."""
    found: dict[str, str] = {}
    _collect(value, where, found.__setitem__)
    return found


def _collect(value: Json, where: str, put: Callable[[str, str], None]) -> None:
    if isinstance(value, dict):
        put(f"{where}.<fields>", " ".join(value))
        for field, each in value.items():
            _collect(each, f"{where}.{field}", put)
    elif isinstance(value, list):
        put(f"{where}.<length>", str(len(value)))
        for place, each in enumerate(value):
            _collect(each, f"{where}.{place}", put)
    else:
        put(where, repr(value))


def unlike(ours: Mapping[str, str], theirs: Mapping[str, str]) -> dict[str, Part]:
    """The parts that differ, with both values."""
    places = [*theirs, *(place for place in ours if place not in theirs)]
    return {
        place: (ours.get(place, "nothing"), theirs.get(place, "nothing"))
        for place in places
        if ours.get(place) != theirs.get(place)
    }
