"""Describe the settings and pauses that hold PD's scheduling back, and how to undo each.

Someone may have made the change on purpose, as restore and upgrade tools do, so the fixes say to ask first.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from drillyard.health.causes.cause import join_names
from drillyard.health.findings.rule import Match, format_duration
from drillyard.health.findings.survey import Survey
from drillyard.inputs.limits import BadInput
from drillyard.inputs.quantities import parse_seconds

IF_UNINTENDED = "ask the cluster's owner whether this is still intended; if not, run"


@dataclass(frozen=True, slots=True)
class PdSwitch:
    """`usual` is the default in PD 8.5. By default, the setting holds PD back if it is 0."""

    name: str
    usual: float | str
    is_off: Callable[[Any], bool] = lambda value: value == 0


def boolean_switch(name: str, usual: str = "true") -> PdSwitch:
    return PdSwitch(name, usual, lambda value: str(value).lower() != usual)


def duration_switch(name: str, usual: str, longest_s: float) -> PdSwitch:
    def is_too_long(value: object) -> bool:
        with suppress(BadInput):
            return parse_seconds(value) > longest_s
        return False

    return PdSwitch(name, usual, is_too_long)


def find_switched_off(survey: Survey, switches: Iterable[PdSwitch], effect: str) -> Iterator[Match]:
    """Yield one warning for all of these switches that are off, whether for good or for a time."""
    facts, commands, evidence = [], [], survey.pd_ctl("config show all")
    for switch in switches:
        name, temporary = switch.name, (survey.temporary_settings or {}).get(switch.name)
        if (value := survey.setting_in_effect(name)) is None or not switch.is_off(value):
            continue
        left = temporary and temporary.expires_in_s
        note = f" for another {format_duration(left)}" if left else " for a limited time" if temporary else ""
        facts.append(f"{name} is {format(value, 'g') if isinstance(value, float) else str(value).lower()}{note}")
        if temporary:  # PD refuses an ordinary change while it lasts
            body = json.dumps({name: switch.usual})
            commands.append(survey.act("pd-send", "--yes", method="POST", path="/config?ttlSecond=0", body=body))
            evidence = survey.etcdctl("get --prefix /config/ttl/")
        if name in survey.settings and switch.is_off(survey.settings[name]):
            commands.append(survey.act("set", setting=name, value=switch.usual))
    if facts:
        fix = f"{IF_UNINTENDED} {join_names(commands)}"
        yield Match((), f"{join_names(facts)}, so {effect}", evidence, fix, is_critical=False)


def resume_command(survey: Survey, path: str) -> str:
    return survey.act("pd-send", "--yes", method="POST", path=path, body='{"delay": 0}')


def find_paused_checkers(survey: Survey, effects: Mapping[str, str]) -> Iterator[Match]:
    for name in (name for name in effects if name in survey.paused_checkers):
        evidence, resume = survey.any_pd.curl(f"/pd/api/v1/checker/{name}"), resume_command(survey, f"/checker/{name}")
        measured = f"the {name} checker is paused, so {effects[name]}"
        yield Match((), measured, evidence, f"{IF_UNINTENDED} {resume}", is_critical=False)
