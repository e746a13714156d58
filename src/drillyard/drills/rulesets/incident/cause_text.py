"""Say in plain words what caused an incident."""

from __future__ import annotations

from collections.abc import Sequence

from drillyard.drills.grading.history import TrialHistory
from drillyard.drills.reports.runbook_link import has_runbook_page
from drillyard.health.causes.catalogue import CAUSES
from drillyard.model.drill_expectations import REQUEST, TrueCause
from drillyard.model.plurals import join_words
from drillyard.model.tape import AlertEvent

# The catalogue describes these two in terms of what `verify` can see.
_MEANINGS = {**CAUSES, "killed": "A member's process was killed.", "slow-disk": "A member's disk is slow or hangs."}


def describe_true_cause(history: TrialHistory) -> str:
    """The title of a runbook page states its cause. Any other title may state only a symptom."""
    title, causes = history.header.title.strip().removesuffix("."), _main_causes(history.true_causes)
    if not causes:
        nothing = "This was a change request" if is_change_request(history) else "There was no cause to find"
        return f"{title}. {nothing}." if title else f"{nothing}."
    if title and has_runbook_page(history.header):
        return f"{title} ({'; '.join(_format_cause(*one) for one in causes.items())})."
    sentences = [f"{_meaning_of(name)} ({_format_cause(name, subjects)})." for name, subjects in causes.items()]
    return " ".join([f"{title}.", *sentences] if title else sentences)


def describe_accepted_answers(truth: Sequence[TrueCause]) -> str:
    """List every diagnosis that the drill names, starting with the required ones."""
    return " ".join(
        f"{'Optional' if cause.is_optional else 'Required'}: "
        f"{join_words([f'`{name}`' for name in cause.causes], 'or')}{_format_subjects(cause.subjects)}."
        for cause in sorted(truth, key=lambda cause: cause.is_optional)
    )


def is_change_request(history: TrialHistory) -> bool:
    return any(alert.key == REQUEST for alert in history.events(AlertEvent))


def _main_causes(truth: Sequence[TrueCause]) -> dict[str, list[str]]:
    """Return the subjects of each required cause, under its first name. If none is required, use the optional ones."""
    found: dict[str, list[str]] = {}
    for cause in [one for one in truth if not one.is_optional] or truth:
        for name in cause.causes[:1]:
            found.setdefault(name, []).extend(cause.subjects)
    return found


def _meaning_of(cause: str) -> str:
    """The catalogue's later sentences are advice on how to report the cause."""
    return _MEANINGS.get(cause, "The drill defines its own cause").partition(". ")[0].removesuffix(".")


def _format_cause(name: str, subjects: Sequence[str]) -> str:
    return f"`{name}`{_format_subjects(subjects)}"


def _format_subjects(subjects: Sequence[str]) -> str:
    return f" on {join_words(sorted(set(subjects)))}" if subjects else ""
