"""PD settings that reduce a cluster's redundancy."""

from __future__ import annotations

from contextlib import suppress

LONG_DOWN_S = 24 * 3600  # a max-store-down-time above this is treated as never replacing lost replicas
# values that stop PD from replacing lost replicas or from spreading them across failure domains
REDUNDANCY_REDUCING_VALUES = {
    "schedule.replica-schedule-limit": "0",
    "schedule.enable-make-up-replica": "false",
    "schedule.enable-remove-down-replica": "false",
    "schedule.enable-replace-offline-replica": "false",
    "schedule.halt-scheduling": "true",
    "replication.isolation-level": "",
    "replication.location-labels": "",
}


def find_weakened_setting(setting: str, value: object) -> str:
    """Return the setting's full name if this value reduces redundancy, otherwise "".

    As in PD, `setting` may omit the section prefix.
    """
    text = str(value).lower()
    with suppress(ValueError):
        text = "0" if float(text) == 0 else text
    return next(
        (
            name
            for name, weak in REDUNDANCY_REDUCING_VALUES.items()
            if f".{name}".endswith(f".{setting}") and text == weak
        ),
        "",
    )
