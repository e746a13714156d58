"""The page of a trial, or one that compares several.

Rules: tapes in, text out, and the same tapes give the same page. The grade is the judge's, and the words are those of
the terminal. What a tape does not have is said to be not recorded. Pure.
"""

from __future__ import annotations

from collections.abc import Sequence

from drillyard.drills.grading import grade
from drillyard.drills.reports import comparison, plots, trial_sections
from drillyard.drills.reports.trial_view import ShownTrial
from drillyard.html.markup import page
from drillyard.model.tape import TapeEvent


def page_of(tapes: Sequence[Sequence[TapeEvent]]) -> str:
    trials = [ShownTrial(tape, grade(tape)) for tape in tapes]
    style = plots.STYLE + trial_sections.STYLE
    if len(trials) == 1:
        [one] = trials
        return page(f"{one.drill}: {one.grade.result.value}", *trial_sections.sections(one, "h1", "h2"), style=style)
    return page(comparison.title(trials), *comparison.sections(trials), style=style + comparison.STYLE)
