"""Hides how a drill simulates a lost host. It kills the member, but a real monitor would see only silence."""

from __future__ import annotations

import re
from collections.abc import Collection
from dataclasses import replace

from drillyard.health.checks import evaluate_health
from drillyard.health.report import ClusterStatus, TimelineEntry
from drillyard.model.member import EndedBy, Exit
from drillyard.model.observation import Probe
from drillyard.probes.processes import process_readings


def without_exit_details(status: ClusterStatus, lost: Collection[str]) -> ClusterStatus:
    seen, silence = status.observation, Exit(None, None, False, status.observation.at, by=EndedBy.UNREACHED)
    members = tuple(replace(one, exit=silence) if one.name in lost else one for one in status.deployment.members)
    deployment = replace(status.deployment, members=members)
    others = tuple(reading for reading in seen.readings if reading.probe is not Probe.PROCESS)
    seen = replace(seen, readings=(*process_readings(deployment, seen.at), *others))
    return ClusterStatus(deployment, seen, evaluate_health(seen), status.elapsed_s)


def without_kill(entry: TimelineEntry, lost: Collection[str]) -> TimelineEntry:
    """Reword an event that was recorded before the fault was known to be a lost host."""
    names = "|".join(map(re.escape, lost))
    return replace(entry, text=re.sub(rf"\b({names})\b[^;]*SIGKILL[^;]*", r"\1 stopped responding", entry.text))
