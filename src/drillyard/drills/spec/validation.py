"""Validate a drill beyond its field types, catching unknown names and invalid arguments."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable

from drillyard.actions.table import actions
from drillyard.drills.grading.changes import VERBS, VERBS_WITH_SUBJECT
from drillyard.drills.grading.states import FACTS, SETTINGS, is_setting
from drillyard.drills.spec.drill import Drill
from drillyard.faults.fault import resolve_fault_options
from drillyard.faults.kinds import get_fault_kind
from drillyard.health.causes.catalogue import CAUSES
from drillyard.inputs.limits import short_repr

_MEMBER = re.compile(r"(pd|tikv)\d+")


def validate_drill(drill: Drill) -> None:
    """Raise ValueError or Misuse if the drill is invalid."""
    setup, expected = drill.setup, drill.expected
    steps = drill.steps
    stores = [name for name in setup.members if name.startswith("tikv")]
    named = [*drill.truth.members, *(fault.target for fault in drill.faults)]
    _require_known("cause", drill.truth.causes, CAUSES)
    _require_known("action", [step.action for step in steps if step.action], actions())
    _require_known("member", [name for name in named if _MEMBER.fullmatch(name)], setup.members)
    _require_known("member", [*filter(None, [setup.leader]), *setup.labels], stores)
    if drill.pages_incidents:
        _require_known("member", drill.truth.members, setup.members)
    drill.load.core()
    for fault in drill.faults:
        kind = get_fault_kind(fault.kind)
        resolve_fault_options(kind, fault.options)
        if "member" in kind.target:
            _require_known("member", [fault.target], setup.members)
    for step in steps if not drill.pages_incidents else ():  # skipped for format 1, to keep old files valid
        if step.action:
            actions()[step.action].validate_arguments(step.resolve_arguments(dict.fromkeys(drill.state_keys, "1")))
    _require_known("state key prefix", [key.partition(".")[0] for key in sorted(drill.state_keys)], (*SETTINGS, *FACTS))
    allowed = expected.allowed
    staying = [entry for entry in (*allowed.mitigations, *allowed.may_stay) if not is_setting(entry)]
    for entry in (*allowed.changes, *staying, *allowed.with_consent):
        verb, _, subject = entry.partition(" ")
        _require_known("change", [verb], VERBS)
        if bool(subject) != (verb in VERBS_WITH_SUBJECT):
            raise ValueError(f"the change {short_repr(entry)} {'takes no' if subject else 'needs a'} subject")
    if drill.hard:
        _require_known("member", [drill.hard.restarts], setup.members)
        if len(drill.phases) != 1 or not drill.traps:
            raise ValueError("a drill with a [hard] table needs exactly one phase and at least one trap")
        if drill.hard.lost_at_restart not in ("", *(one.name for one in drill.solutions[1:])):
            raise ValueError("hard.lost_at_restart must be the name of a solution other than the first")
    if any(script.closing and script.closing not in expected.closings for script in drill.solutions):
        raise ValueError("a solution uses a resolution that is not in the drill's `closing` list")


def _require_known(what: str, given: Iterable[str], known: Collection[str]) -> None:
    for one in given:
        if one not in known:
            raise ValueError(f"unknown {what} {short_repr(one)}; choose from: {', '.join(known)}")
