"""Per-scheduler settings: defaults, output format and validation.

Names, types and messages match PD 8.1. The replicated state stores only a scheduler's explicitly set values, plus its
creation arguments under `args`. Schedulers that have no class in `schedulers` can be added, configured and removed,
but have no effect.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from drillyard.emulator.placement.config_schema import GoConfigField, SettingRefused

Json = Any
ALL_KEYS = {"start-key": "", "end-key": ""}
LEADER_BATCH = 4
MAX_BATCH = 10
ROLES = ["leader", "follower", "learner"]
CONFIG_ERROR_PREFIX = "[PD:scheduler:ErrSchedulerConfig]wrong scheduler config"
SCHEDULER_EXISTS_ERROR = "[PD:scheduler:ErrSchedulerExisted]scheduler existed"
SCATTER_RANGE = "scatter-range"
PER_STORE_SCHEDULERS = ("evict-leader-scheduler", "grant-leader-scheduler")
HOT_REGION_DEFAULTS: Json = {
    "min-hot-byte-rate": 100,
    "min-hot-key-rate": 10,
    "min-hot-query-rate": 10,
    "max-zombie-rounds": 3,
    "max-peer-number": 1000,
    "byte-rate-rank-step-ratio": 0.05,
    "key-rate-rank-step-ratio": 0.05,
    "query-rate-rank-step-ratio": 0.05,
    "count-rank-step-ratio": 0.01,
    "great-dec-ratio": 0.95,
    "minor-dec-ratio": 0.99,
    "src-tolerance-ratio": 1.05,
    "dst-tolerance-ratio": 1.05,
    "write-leader-priorities": ["query", "byte"],
    "write-peer-priorities": ["byte", "key"],
    "read-priorities": ["query", "byte"],
    "strict-picking-store": "true",
    "enable-for-tiflash": "true",
    "rank-formula-version": "v2",
    "forbid-rw-type": "none",
    "split-thresholds": 0.2,
    "history-sample-duration": "5m0s",
    "history-sample-interval": "30s",
}
_BATCH_DEFAULTS: Json = {"ranges": [ALL_KEYS], "batch": LEADER_BATCH}
DEFAULT_SETTINGS: Mapping[str, Json] = {
    "balance-leader-scheduler": _BATCH_DEFAULTS,
    "balance-witness-scheduler": _BATCH_DEFAULTS,
    "balance-hot-region-scheduler": HOT_REGION_DEFAULTS,
    "evict-slow-store-scheduler": {"recovery-duration": 600, "evict-stores": []},
    "evict-slow-trend-scheduler": {"recovery-duration": 600, "evict-by-trend-stores": []},
    "shuffle-region-scheduler": {"ranges": [ALL_KEYS], "roles": ROLES},
    "split-bucket-scheduler": {"degree": 3, "split-limit": 10},
    "shuffle-hot-region-scheduler": {"name": "shuffle-hot-region-scheduler", "limit": 1},
    "grant-hot-region-scheduler": {"store-id": [], "store-leader-id": 0},
    SCATTER_RANGE: {"range-name": "", "start-key": "", "end-key": ""},
}
WITHOUT_SETTINGS = ("transfer-witness-leader-scheduler",)
WITH_HIDDEN_SETTINGS = (
    "balance-region-scheduler",
    "label-scheduler",
    "random-merge-scheduler",
    "shuffle-leader-scheduler",
)


def _build_fields(structure: str, by_type: Mapping[str, str]) -> dict[str, GoConfigField]:
    return {name: GoConfigField(structure, name, kind) for kind, names in by_type.items() for name in names.split()}


# Setting types for the schedulers that accept partial updates, keyed by scheduler name.
PATCHABLE_FIELDS: Mapping[str, Mapping[str, GoConfigField]] = {
    "balance-leader-scheduler": _build_fields("balanceLeaderSchedulerConfig", {"int": "batch"}),
    "balance-witness-scheduler": _build_fields("balanceWitnessSchedulerConfig", {"int": "batch"}),
    "split-bucket-scheduler": _build_fields("splitBucketSchedulerConfig", {"int": "degree", "uint64": "split-limit"}),
    "balance-hot-region-scheduler": _build_fields(
        "hotRegionSchedulerConfig",
        {
            "int": "max-zombie-rounds max-peer-number",
            "float64": "min-hot-byte-rate min-hot-key-rate min-hot-query-rate byte-rate-rank-step-ratio "
            "key-rate-rank-step-ratio query-rate-rank-step-ratio count-rank-step-ratio great-dec-ratio "
            "minor-dec-ratio src-tolerance-ratio dst-tolerance-ratio split-thresholds",
            "[]string": "write-leader-priorities write-peer-priorities read-priorities",
            "flag": "strict-picking-store enable-for-tiflash",
            "string": "rank-formula-version forbid-rw-type",
            "duration": "history-sample-duration history-sample-interval",
        },
    ),
}


def scheduler_kind(name: str) -> str:
    """Return the scheduler's kind. This is its name, except that all `scatter-range-*` schedulers share one kind."""
    return SCATTER_RANGE if name.startswith(f"{SCATTER_RANGE}-") else name


def settings_with_defaults(name: str, args: Json) -> Json:
    """Return a scheduler's full settings, including defaults, in the format that PD stores."""
    kind = scheduler_kind(name)
    if kind in WITHOUT_SETTINGS:
        return None
    usual = DEFAULT_SETTINGS.get(kind, {} if kind in PER_STORE_SCHEDULERS else {"name": name, "ranges": [ALL_KEYS]})
    return usual | {key: value for key, value in args.items() if key != "args"}


def visible_settings(name: str, args: Json) -> Json:
    """Return the settings that the scheduler's config endpoint reports, or None if it reports none."""
    if name in (*WITH_HIDDEN_SETTINGS, *WITHOUT_SETTINGS):
        return None
    now = settings_with_defaults(name, args)
    if name == "balance-hot-region-scheduler" and now["forbid-rw-type"] == "none":
        return {key: value for key, value in now.items() if key != "forbid-rw-type"}
    if name == "shuffle-region-scheduler":
        return now["roles"]
    if name == "split-bucket-scheduler":
        return now | {"split-limit": 0}  # the real PD always reports 0 here
    # Evicted stores are listed only by `schedulers_payload`.
    return {key: None if key.startswith("evict-") else value for key, value in now.items()}


def schedulers_payload(states: Mapping[str, Json]) -> Json:
    """Return the settings of all schedulers, for the `schedulers-payload` field of `/config`."""
    return {name: _sort_keys(settings_with_defaults(name, args)) for name, args in sorted(states.items())}


def _sort_keys(value: Json) -> Json:
    if isinstance(value, dict):
        return {key: _sort_keys(each) for key, each in sorted(value.items())}
    return [_sort_keys(each) for each in value] if isinstance(value, list) else value


# ---- changes ----


def patch_settings(name: str, args: Json, wanted: Mapping[str, Json]) -> Json:
    """Return `args` with a partial update applied. The scheduler must be listed in `PATCHABLE_FIELDS`.

    Raise `SettingRefused` with PD's message if a value has the wrong type.
    """
    items = PATCHABLE_FIELDS[name]
    changes = {key: items[key].parse(value) for key, value in wanted.items() if key in items and value is not None}
    return args | changes


def find_settings_error(name: str, now: Mapping[str, Json]) -> str:
    """Return PD's error message for invalid scheduler settings, or an empty string if they are valid."""
    if "batch" in now and not 1 <= now["batch"] <= MAX_BATCH:
        return "invalid batch size which should be an integer between 1 and 10"
    if name != "balance-hot-region-scheduler":
        return ""
    for key in ("read-priorities", "write-leader-priorities", "write-peer-priorities"):
        if mistake := _find_priorities_error(now[key]):
            return f"{CONFIG_ERROR_PREFIX} {mistake}"
    rules = (
        (
            "query" not in now["write-peer-priorities"],
            "query is not allowed to be set in priorities for write-peer-priorities",
        ),
        (now["rank-formula-version"] in ("", "v1", "v2"), "invalid rank-formula-version"),
        (now["forbid-rw-type"] in ("", "none", "read", "write"), "invalid forbid-rw-type"),
        (0.01 <= now["split-thresholds"] <= 1, "invalid split-thresholds, should be in range [0.01, 1.0]"),
    )
    return next((f"{CONFIG_ERROR_PREFIX} {text}" for holds, text in rules if not holds), "")


def _find_priorities_error(priorities: list[str]) -> str:
    if any(priority not in ("byte", "key", "query") for priority in priorities):
        return "invalid scheduling dimensions"
    if len(set(priorities)) != len(priorities):
        return "priorities shouldn't be repeated"
    return "priorities should have at least 2 dimensions" if len(priorities) == 1 else ""


def replace_settings(name: str, args: Json, wanted: Mapping[str, Json]) -> Json:
    """Return the updated `args` of a scheduler whose settings are replaced as a whole.

    On invalid input, raise `SettingRefused` with the HTTP status in its `kind` attribute.
    """
    return REPLACE_HANDLERS[scheduler_kind(name)](args, wanted)


def _set_recovery_duration(args: Json, wanted: Mapping[str, Json]) -> Json:
    span = wanted.get("recovery-duration")
    if isinstance(span, bool) or not isinstance(span, int | float) or span < 0:
        raise SettingRefused("invalid argument for 'recovery-duration'", "500")
    return args | {"recovery-duration": int(span)}


def _set_hot_region_limit(args: Json, wanted: Mapping[str, Json]) -> Json:
    limit = wanted.get("limit")
    if isinstance(limit, bool) or not isinstance(limit, int | float) or limit < 0:
        raise SettingRefused("invalid limit", "400")
    return args | {"limit": int(limit)}


def _set_scatter_range(args: Json, wanted: Mapping[str, Json]) -> Json:
    """Update a scatter-range scheduler's keys. The range name is part of the scheduler's name, so it cannot change."""
    given = {key: value for key, value in wanted.items() if key in ("start-key", "end-key") and isinstance(value, str)}
    return args | given


def _set_granted_stores(args: Json, wanted: Mapping[str, Json]) -> Json:
    leader, stores = wanted.get("store-leader-id"), wanted.get("store-id")
    if not isinstance(leader, str) or not isinstance(stores, str):
        raise SettingRefused(f"{CONFIG_ERROR_PREFIX} id", "400")
    return args | {
        "store-id": [_parse_store_id(each) for each in stores.split(",")],
        "store-leader-id": _parse_store_id(leader),
    }


def _parse_store_id(text: str) -> int:
    is_number = text.isascii() and text.isdigit()
    if not is_number or len(text) > 100 or int(text) >= 1 << 64:
        cause = f'strconv.ParseUint: parsing "{text}": {"value out of range" if is_number else "invalid syntax"}'
        raise SettingRefused(f"[PD:strconv:ErrStrconvParseUint]parse uint error: {cause}", "500")
    return int(text)


REPLACE_HANDLERS: Mapping[str, Callable[[Json, Mapping[str, Json]], Json]] = {
    "evict-slow-store-scheduler": _set_recovery_duration,
    "evict-slow-trend-scheduler": _set_recovery_duration,
    "shuffle-hot-region-scheduler": _set_hot_region_limit,
    "grant-hot-region-scheduler": _set_granted_stores,
    SCATTER_RANGE: _set_scatter_range,
}


# ---- new schedulers ----


def parse_new_scheduler(name: str, wanted: Mapping[str, Json]) -> tuple[str, Json]:
    """Parse a request to add a scheduler, and return the scheduler's name and initial settings.

    On invalid input, raise `SettingRefused` with the HTTP status in its `kind` attribute.
    """
    if name == SCATTER_RANGE:
        for key in ("start_key", "end_key", "range_name"):
            if not isinstance(wanted.get(key), str):
                missing = f"[PD:apiutil:ErrOptionNotExist]the option {key} does not exist"
                raise SettingRefused(missing, "500")
        words = [wanted["start_key"], wanted["end_key"], wanted["range_name"]]
        if not words[2]:
            raise SettingRefused(f"{CONFIG_ERROR_PREFIX} range name", "500")
        own = {"range-name": words[2], "start-key": words[0], "end-key": words[1]}
        return f"{SCATTER_RANGE}-{words[2]}", own | {"args": words}
    if name == "grant-hot-region-scheduler":
        for key, missing in (("store-leader-id", "missing leader id"), ("store-id", "missing store id")):
            if not isinstance(wanted.get(key), str):
                raise SettingRefused(missing, "400")
        return name, _set_granted_stores({"args": [wanted["store-leader-id"], wanted["store-id"]]}, wanted)
    if name == "shuffle-hot-region-scheduler":
        limit = wanted.get("limit")
        number = int(limit) if isinstance(limit, int | float) and not isinstance(limit, bool) and limit >= 0 else 1
        return name, {"limit": number, "args": [str(number)]}
    return name, {}
