"""Decide which changes to PD's settings and store labels put redundancy at risk, whichever action makes them.

Each function returns a sentence that explains the risk, or "" if there is none. `model.pd_settings` lists the values
that certainly reduce redundancy.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable
from contextlib import suppress

from drillyard.inputs.quantities import parse_seconds
from drillyard.model.pd_settings import find_weakened_setting

STOPS_REPAIR = "PD may be unable to replace lost replicas in time."
MOVES_TOGETHER = "PD may place several replicas of a region in one failure domain."
EXCLUDES_STORE = "This label decides which replicas PD keeps on the store."
CHANGES_PLACEMENT = "This can reduce redundancy, because it changes how PD places or replaces replicas."

MIN_STORE_LIMIT = 1.0  # replicas per minute; PD's default is 15
DEFAULT_LOW_SPACE_RATIO = 0.8
MAX_PATROL_INTERVAL_S = 1.0  # PD's default is 10 ms

_RESERVED_LABEL = re.compile(r"engine|engine_role|specialuse|exclusive|\$.*", re.IGNORECASE)
_RISKY_SWITCHES = {
    ("enable-placement-rules", "false"): "PD will drop the replicas that only placement rules ask for.",
    ("enable-location-replacement", "false"): MOVES_TOGETHER,
    ("enable-joint-consensus", "false"): "A region may not survive the loss of a zone while PD moves a replica.",
    ("enable-witness", "true"): "Witness replicas vote, but hold no data.",
    ("strictly-match-label", "true"): "PD will reject stores whose labels differ from the location labels.",
}
_COMPARED_SETTINGS = ("max-replicas", "max-store-down-time", "location-labels")
_PLACEMENT_PATH = re.compile(
    r"/(config/(rules?|rule_group|placement-rule|region-label|replication-mode)|checker|admin/unsafe"
    r"|stores/limit|store/[^/]+/(label|limit|state))\b"
)


def split_labels(value: object) -> list[str]:
    return [label for label in str(value or "").lower().split(",") if label]


def risk_of_setting(setting: str, value: object, before: object = None) -> str:
    """Judge a PD setting, whose name may omit the section. `before` is the current value, or None if unknown."""
    key, text = setting.rpartition(".")[2], str(value).lower()
    if before is None and (key in _COMPARED_SETTINGS or find_weakened_setting(key, value)):
        return CHANGES_PLACEMENT
    if text == str(before).lower():
        return ""
    if key == "location-labels":  # PD separates replicas by the first label first, so only appending is safe
        return "" if split_labels(value)[: len(split_labels(before))] == split_labels(before) else MOVES_TOGETHER
    if key == "isolation-level":  # a looser level separates less, and a stricter one can leave no eligible store
        return CHANGES_PLACEMENT
    return STOPS_REPAIR if _slows_repair(key, text) else _RISKY_SWITCHES.get((key, text), "")


def _slows_repair(key: str, text: str) -> bool:
    with suppress(ValueError):  # PD rejects a malformed value
        if key in ("max-snapshot-count", "scheduler-max-waiting-operator"):
            return float(text) == 0
        if key == "low-space-ratio":
            return float(text) < DEFAULT_LOW_SPACE_RATIO
        if key == "patrol-region-interval":
            return parse_seconds(text) > MAX_PATROL_INTERVAL_S
    return False


def risk_of_missing_labels(location_labels: object, store_labels: Iterable[Collection[str]]) -> str:
    """Judge new location labels against the label keys of each store."""
    missing = sorted({label for keys in store_labels for label in split_labels(location_labels) if label not in keys})
    return f"PD cannot separate replicas by {missing[0]!r:.60}, because some stores lack that label." if missing else ""


def risk_of_label(key: str, before: str | None, location_labels: Collection[str], constrained: Collection[str]) -> str:
    """Judge a change to a store's label. `constrained` has the label keys by which placement rules select stores."""
    if _RESERVED_LABEL.fullmatch(key) or key.lower() in constrained:
        return EXCLUDES_STORE
    return MOVES_TOGETHER if before and key.lower() in location_labels else ""


def risk_of_store_limit(rate: float) -> str:
    return STOPS_REPAIR if rate < MIN_STORE_LIMIT else ""


def risk_of_file_setting(setting: str, value: object) -> str:
    """Judge a setting in a member's configuration file."""
    if setting.startswith("server.labels"):
        return CHANGES_PLACEMENT
    return risk_of_setting(setting, value) if setting.startswith(("schedule.", "replication.")) else ""


def risk_of_request(path: str, body: object) -> str:
    """Judge a raw write request to PD."""
    if _PLACEMENT_PATH.match(path):
        return CHANGES_PLACEMENT
    settings = body.items() if path.startswith("/config") and isinstance(body, dict) else ()
    return next(filter(None, (risk_of_setting(setting, value) for setting, value in settings)), "")
