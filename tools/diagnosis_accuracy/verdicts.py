"""Judge the findings of a surveyed trial against its drill."""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from enum import StrEnum

from drillyard.drills import catalogue
from drillyard.drills.grading.diagnosis import CLUSTER, is_correct_answer
from drillyard.drills.spec.drill import OperatorScript
from drillyard.health.findings.finding import ClusterFinding
from drillyard.health.findings.rules import find_all
from drillyard.model.drill_expectations import TrueCause
from tools.diagnosis_accuracy.surveys import SurveyedTrial

PLANTED = {  # what a drill's set-up gets wrong before the incident
    "logs-block-repair": {"labels-ignored"},
    "repair-off": {"labels-ignored", "repair-off"},
    "shared-host": {"labels-ignored"},
}
ALREADY_OVER = ("pd-blip",)  # the fault has ended by the time of the survey, and clients are served normally
SYMPTOMS_OF_DOWN_MEMBERS = ("store-down", "pd-down", "not-serving", "region-quorum-lost", "pd-quorum-lost")


class Outcome(StrEnum):
    CAUSE = "cause"
    SYMPTOM = "symptom"
    NOTHING = "nothing"
    WRONG = "wrong"


@dataclass(frozen=True)
class Verdict:
    outcome: Outcome
    causes: tuple[str, ...]
    errors: tuple[str, ...]


def judge(trial: SurveyedTrial, view: str) -> Verdict:
    own_names = {member.address: member.name for member in trial.during["own"].members}
    names = {member.name: own_names[member.address] for member in trial.during[view].members}
    findings = [
        replace(finding, subjects=tuple(names.get(name, name) for name in finding.subjects))
        for finding in find_all(trial.during[view])
    ]
    planted = PLANTED.get(trial.drill, set())
    errors = [f"{one.cause} before the incident" for one in find_all(trial.before[view]) if one.cause not in planted]
    errors += [
        f"{one.cause} is false: {one.measured}"
        for one in findings
        if one.cause not in planted and not _is_true(one, trial)
    ]
    errors += [f"the fix {' '.join(step)} is a trap" for step in _find_traps(trial, findings, names)]
    required = [true for true in trial.truth if not true.is_optional]
    if view == "attached":  # it cannot know the names of jobs
        required = [replace(true, subjects=tuple(set(true.subjects) & set(names.values()))) for true in required]
    if all(_is_named(true, findings) for true in required):
        outcome = Outcome.CAUSE
    elif any(finding.cause not in planted for finding in findings):
        outcome = Outcome.SYMPTOM
    else:
        outcome = Outcome.NOTHING
        errors += [] if trial.drill in ALREADY_OVER else ["the incident gives no finding"]
    return Verdict(
        Outcome.WRONG if errors else outcome, tuple(dict.fromkeys(one.cause for one in findings)), tuple(errors)
    )


def _is_named(true: TrueCause, findings: list[ClusterFinding]) -> bool:
    if not findings:
        return "false-alarm" in true.causes
    matching = [finding for finding in findings if is_correct_answer(finding.cause, CLUSTER, [true])]
    return bool(matching) and set(true.subjects) <= {subject for finding in matching for subject in finding.subjects}


def _is_true(finding: ClusterFinding, trial: SurveyedTrial) -> bool:
    down = {member.name for member in trial.during["own"].members if not member.is_active or member.host.is_loading}
    if finding.cause in SYMPTOMS_OF_DOWN_MEMBERS and finding.subjects and down >= set(finding.subjects):
        return True
    causes = ("safe-point-dead", "safe-point-live") if finding.cause == "safe-point-held" else (finding.cause,)
    return all(
        any(is_correct_answer(cause, subject, trial.truth) for cause in causes)
        for subject in finding.subjects or (CLUSTER,)
    )


def _find_traps(trial: SurveyedTrial, findings: list[ClusterFinding], names: Mapping[str, str]) -> set[tuple[str, str]]:
    """Return the suggested steps that are part of a trap, and of no solution."""
    drill = catalogue.load(trial.drill, trial.seed)
    suggested = {(action, names.get(target, target)) for one in findings for action, target in _parse_steps(one.fix)}
    return suggested & (_steps_of(drill.traps) - _steps_of(drill.solutions))


def _steps_of(scripts: Iterable[OperatorScript]) -> set[tuple[str, str]]:
    return {(step.action, _target(step.arguments)) for script in scripts for step in script.steps}


def _target(arguments: Mapping[str, object]) -> str:
    return str(arguments.get("member") or arguments.get("setting") or "")


def _parse_steps(fix: str) -> Iterator[tuple[str, str]]:
    for command in re.findall(r"`drillyard (?:act )?(.+?)(?: --name \S+)?`", fix):
        action, *words = shlex.split(command)
        if "--help" not in words:
            pairs = (word.rpartition("=") for word in words if not word.startswith("--"))
            yield action, _target({name or "member": value for name, _, value in pairs})
