"""Publish the parts of a running trial that its operator may see: alerts, countdown and submitted answers.

This status is written to a file in the cluster's directory, where the dashboard reads it. `runtimes.trial_lock`
controls what the cluster itself reveals.

The file must not reveal the cause. The time limit starts when the fault is injected, so an exact deadline would
reveal whether and when that happened. The countdown therefore appears only with the first alert, and is rounded down.
"""

from __future__ import annotations

import json
from contextlib import suppress
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path

from drillyard.drills.grading.diagnosis import answers_over_time
from drillyard.drills.grading.history import TrialHistory
from drillyard.drills.rulesets.contract.trials import trial_rules_for
from drillyard.drills.trial.tape_file import LiveTape
from drillyard.inputs.documents import parse_json
from drillyard.inputs.files import read_text
from drillyard.inputs.limits import BadInput
from drillyard.inputs.records import convert
from drillyard.model.tape import (
    OPENED,
    POSTED,
    AlertEvent,
    DiagnosisEvent,
    ResolutionEvent,
)
from drillyard.runtimes.trial_lock import is_in_trial

FILE = "trial.json"
MAX_COUNTDOWN_S = 7 * 24 * 3600.0  # cap for drills without a time limit
COUNTDOWN_STEPS = 20  # the countdown is rounded down to a multiple of 1/20 of the time limit


@dataclass(frozen=True, slots=True)
class PublicAlert:
    at: float
    text: str
    is_open: bool = True
    is_message: bool = False


@dataclass(frozen=True, slots=True)
class PublicTrialStatus:
    """The public status of a running trial.

    Times are Unix timestamps. The countdown runs from `paged_at` to `due_at`, which are None until the first alert.
    """

    task: str = ""
    tickets: tuple[PublicAlert, ...] = ()
    paged_at: float | None = None
    due_at: float | None = None
    answers: dict[str, str] = field(default_factory=dict)  # subject -> cause; "" is the whole cluster
    closing: str = ""
    shift_began_at: float | None = None  # set only in a trial of fixed length, whose clock the operator can see
    ends_after_done: bool = False  # set only in a trial of fixed length that the operator can end sooner
    asks_for_diagnosis: bool = True


def build_trial_status(history: TrialHistory, task: str, ready_at: float) -> PublicTrialStatus:
    """Build the public status from the tape. `ready_at` is the Unix time at which the tape starts."""
    pages, tickets = history.events(AlertEvent), dict[str, PublicAlert]()
    for page in pages:
        if page.event == OPENED:
            tickets[page.key] = PublicAlert(ready_at + page.at, page.text)
        elif page.event == POSTED:
            tickets[page.key] = PublicAlert(ready_at + page.at, page.text, is_open=False, is_message=True)
        elif opened := tickets.get(page.key):
            tickets[page.key] = PublicAlert(opened.at, opened.text, is_open=False)
    paged_at = due_at = None
    if pages:
        paged_at = ready_at + pages[0].at
        due_at = paged_at + _countdown_seconds(history, pages[0].at)
    answers = [{}, *(found for _, found in answers_over_time(history.events(DiagnosisEvent)))][-1]
    claim = history.first_event(ResolutionEvent)
    status = PublicTrialStatus(
        task, tuple(tickets.values()), paged_at, due_at, dict(answers), claim.closing if claim else ""
    )
    if (rules := trial_rules_for(history.criteria)).has_fixed_length:
        due_at = ready_at + history.limits.restore_s
        return replace(status, shift_began_at=ready_at, due_at=due_at, ends_after_done=rules.ends_after_done)
    return status


def _countdown_seconds(history: TrialHistory, paged: float) -> float:
    limit_s = min(history.limits.diagnose_s, history.limits.restore_s, MAX_COUNTDOWN_S)
    step_s, used_s = (
        limit_s / COUNTDOWN_STEPS,
        0.0 if history.incident_started_at is None else max(0.0, paged - history.incident_started_at),
    )
    return max(0.0, limit_s - step_s * (used_s // step_s + 1)) if step_s else 0.0


async def publish_trial_status(
    directory: Path, tape: LiveTape, task: str, now: float, *, asks_for_diagnosis: bool
) -> None:
    """Keep the trial's status file up to date until cancelled. `now` is the current Unix time."""
    ready_at, draft = now - tape.now(), directory / f".{FILE}"
    notice, published = build_trial_status(tape.recorder.history, task, ready_at), 0

    def has_changed(history: TrialHistory) -> bool:
        return _count_public_events(history) != published

    while True:
        with suppress(OSError):  # the operator may have removed the cluster or filled the disk
            fields = asdict(replace(notice, asks_for_diagnosis=asks_for_diagnosis))
            draft.write_text(json.dumps(fields), encoding="utf-8")
            draft.replace(directory / FILE)
        await tape.wait_until(has_changed)
        published = _count_public_events(tape.recorder.history)
        notice = build_trial_status(tape.recorder.history, task, ready_at)


def _count_public_events(history: TrialHistory) -> int:
    return len(history.events(AlertEvent)) + len(history.events(DiagnosisEvent)) + len(history.events(ResolutionEvent))


def read_trial_status(directory: Path) -> PublicTrialStatus | None:
    """Read the trial status from a cluster's directory, or return None if no trial is running there."""
    if not is_in_trial(directory):
        return None
    try:
        return convert(
            parse_json(read_text(directory / FILE), "the trial status"), PublicTrialStatus, "the trial status"
        )
    except BadInput:  # the cluster is still being set up
        return PublicTrialStatus()
