"""Render the HTML report for one trial, or a comparison of several.

It shares its grades and wording with the terminal report. Data that is missing from a tape is shown as "not recorded".
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace

from drillyard.drills.grading import GradeResult, grade
from drillyard.drills.reports import comparison, plots, transcript, trial_sections
from drillyard.drills.reports.drill_labels import label_drills
from drillyard.drills.reports.runbook_link import runbook_command
from drillyard.drills.reports.trial_view import TrialReportView
from drillyard.html import chart, markdown
from drillyard.html.markup import app_bar, page
from drillyard.model.tape import TapeEvent, find_trial_event
from drillyard.model.transcript import OperatorOutput


def render_report(
    tapes: Sequence[Sequence[TapeEvent]],
    outputs: Sequence[OperatorOutput] = (),
    find_runbook_page: Callable[[str], str] = lambda drill: "",
) -> str:
    """Render the report. `outputs` is either empty or has one entry per tape.

    The report of a single trial includes its runbook page, so that the link works wherever the file is sent.
    """
    labels = label_drills([find_trial_event(tape) for tape in tapes])
    parts = zip(tapes, outputs or [OperatorOutput()] * len(tapes), labels, strict=True)
    trials = [TrialReportView(tape, grade(tape), output, label) for tape, output, label in parts]
    style = chart.STYLE + plots.STYLE + trial_sections.STYLE + transcript.STYLE + markdown.STYLE
    if len(trials) == 1:
        [one] = trials
        if one.grade.result is not GradeResult.VOID and runbook_command(one.history):
            one = replace(one, runbook_page=find_runbook_page(one.header.drill))
        return page(
            f"{one.drill}: {one.grade.result.value}",
            app_bar("Trial report"),
            *trial_sections.render_sections(one, "h1", "h2"),
            style=style,
        )
    return page(
        comparison.report_title(trials),
        app_bar("Trial comparison"),
        *comparison.render_sections(trials),
        style=style + comparison.STYLE,
    )
