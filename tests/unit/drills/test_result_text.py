"""Tests for how one trial's result reads: what happened, the charges, the arithmetic and the runbook page."""

from __future__ import annotations

import lzma
import re
from dataclasses import replace
from pathlib import Path

import pytest

from drillyard.drills import catalogue, runbook
from drillyard.drills.grading import Charges, PriceCategory, PricedItem, grade
from drillyard.drills.grading.history import TrialHistory
from drillyard.drills.grading.score import score_of
from drillyard.drills.reports.client_impact import describe_client_impact, describe_cost
from drillyard.drills.reports.html_report import render_report
from drillyard.drills.reports.priced_items import render_priced_items
from drillyard.drills.reports.runbook_link import runbook_command
from drillyard.drills.reports.text_report import grade_lines
from drillyard.drills.rulesets.incident.cause_text import describe_true_cause
from drillyard.drills.rulesets.shift.event_grades import shift_score
from drillyard.drills.trial.tape_file import parse
from drillyard.errors import Misuse
from drillyard.model.drill_expectations import GradingCriteria, TrueCause
from drillyard.model.tape import EndEvent, FaultEvent, LoadEvent, RequestCounts
from tests.support.html_page import Page
from tests.support.trial_tapes import tape

TESTS = Path(__file__).parents[1]
COMPACTIONS = PricedItem(PriceCategory.RISKY, 12.0, "It slows the store down.", "compact tikv0", 14.3, calls=6)
LEFTOVER = PricedItem(PriceCategory.LEFTOVER, 2.0, "A setting was left in place.", at=12.0)


def stored(pattern):
    return parse(lzma.decompress(min(TESTS.glob(pattern)).read_bytes()).decode().splitlines())


def solution_of(drill):
    return stored(f"drills/tapes/{drill}/solution-*")


def text_of(events, found=None):
    return "\n".join(grade_lines(events, found or grade(events)))


def impact_of(changes):
    """Describe a trial whose requests all succeed, except in the seconds that `changes` alters."""
    events = [
        replace(one, **{"failed": 0, "slower_than": {}} | changes.get(one.at, {}))
        if isinstance(one, LoadEvent)
        else one
        for one in tape()
    ]
    return describe_client_impact(TrialHistory(events))


@pytest.mark.parametrize(
    ("drill", "sentence"),
    [
        ("pd-all-gone", "All PD members have lost their data (`pd-data-lost`)."),
        ("two-slow-stores", "Two of three stores have slow disks (`slow-disk` on tikv"),
        ("rolling-change", "A configuration change needs a rolling restart under load. This was a change request."),
        ("stale-alert", "A false alert fires although PD receives heartbeats from every store (`false-alarm`)."),
        ("locks-left", "Some accounts cannot be updated. A dead client's transaction still holds locks (`locks-left`)"),
        ("two-at-once", "Two incidents at once. A member's disk is slow or hangs (`slow-disk` on pd0 and tikv1)."),
    ],
)
def test_the_result_opens_with_the_true_cause(drill, sentence):
    assert text_of(solution_of(drill)).startswith(sentence)


def test_a_cause_that_a_drill_defines_is_named():
    first, *rest = tape()
    expected = GradingCriteria((TrueCause(("cron-storm",), ("tikv1",)),))
    history = TrialHistory([replace(first, format=2, title="Mondays.", expected=expected), *rest])
    assert describe_true_cause(history) == "Mondays. The drill defines its own cause (`cron-storm` on tikv1)."


def test_each_bad_second_counts_once_under_its_worst_symptom():
    down, slow = {"operations": 0, "failed": 9}, {"slower_than": {"200": 100}}
    before_the_fault, barely_slow = {2: down}, {30: {"slower_than": {"200": 1}}}
    seconds = {11: down, 12: {"operations": 0}, 13: slow | {"failed": 1}, 14: slow, 15: slow, 16: slow}
    assert impact_of(before_the_fault | seconds | barely_slow) == (
        "Clients were down for 2 s, had some requests fail for 1 s and had slow requests (over 200 ms) for 3 s."
    )


def test_a_failing_job_is_not_reported_as_an_outage():
    assert impact_of({11: {"victims": RequestCounts(0, 4, {})}, 12: {"victims": RequestCounts(0, 0, {})}}) == (
        "An affected job had failed or slow requests for 1 s. "
        "Other clients had no failed requests, and latency met the objective."
    )


def test_the_cost_is_compared_with_a_prompt_repair():
    assert describe_cost(Charges(278.0, 2.5, 30.0), "repair") == (
        "Failed or slow requests and the time taken cost 280.5 s of the error budget. A prompt repair costs up to 30 s."
    )
    assert describe_cost(Charges(0.0, 0.4, 0.0), "repair") == "The time taken cost 0.4 s of the error budget."
    assert describe_cost(Charges(0.0, 0.0, 1.0), "repair") == ""


def test_charges_come_with_their_calls_and_add_up_to_the_score():
    charges = Charges(4.0, 6.0, 4.0, (COMPACTIONS, LEFTOVER))
    lines = text_of(tape(), replace(grade(tape()), charges=charges, score=score_of(charges))).splitlines()
    start = lines.index("charges for what the operator did:")
    assert [" ".join(re.sub(r"(?<=\d\d s)  .*", "", line).split()) for line in lines[start + 1 : -1]] == [
        *("2 s at 12.0 s", "A setting was left in place."),
        *("12 s for `compact tikv0` at 14.3 s and 5 more calls", "It slows the store down.", ""),
        *("score: 0.750", "requests 4.00 s", "+ time taken 6.00 s", "- allowance 4.00 s", "= overrun 6.00 s"),
        *("+ charges 14.00 s", "= excess 20.00 s", "The score is 60 / (60 + 20.00)."),
    ]


def test_a_shift_divides_only_the_overrun_among_its_events():
    events = stored("shifts/format-3.jsonl.xz")
    found, charges = grade(events), Charges(100.0, 40.0, 10.0, (COMPACTIONS,))
    text = text_of(events, replace(found, charges=charges, score=shift_score(found.events, 0, charges)))
    assert text.startswith("12 of 13 events were handled.\nClients ")
    assert "12 s for `compact tikv0` at 00:14 and 5 more calls" in text
    assert "10.00 s  the overrun divided among 13 events" in text
    assert "the score is 12/13 * 60 / (60 + 10.00 + 12.00)." in text
    assert f"score: {12 / 13 * 60 / 82:.3f}" in text
    assert text.index("No diagnosis was submitted") < text.index("score:")


def test_a_skipped_event_says_why():
    events = stored("shifts/format-3.jsonl.xz")
    found = grade(events)
    found = replace(found, events=(replace(found.events[0], is_skipped=True, is_harmless=True), *found.events[1:]))
    assert re.search(r"skipped .*\n +An earlier mistake spoilt this event", text_of(events, found))


def test_an_operators_call_stays_text():
    item = replace(COMPACTIONS, call="set <script>\n\x1b[2Jscore: 1", reason="<img src=x>\nscore: 1")
    found = replace(grade(tape()), charges=Charges(0.0, 0.0, 0.0, (item,)))
    assert "`set <script> [2Jscore: 1` at 14.3 s and 5 more calls\n    <img src=x> score: 1\n" in text_of(tape(), found)
    page = Page(render_priced_items(found, "{:.1f} s".format))
    assert {"script", "img"}.isdisjoint(name for name, _ in page.elements)
    assert "14.3 sset <script> [2Jscore: 16 calls<img src=x>" in page.text


def test_a_void_trial_gives_only_the_reason():
    events = [one for one in tape() if not isinstance(one, FaultEvent)]
    assert text_of(events) == "The trial is void (invalid), so it has no score: the fault had no effect\nvoid"


def test_only_a_finished_trial_of_an_oncall_drill_points_to_the_runbook():
    first, *rest = events = solution_of("slow-store")
    assert "To read the runbook page, run: drillyard drill runbook slow-store" in text_of(events)
    unfinished, own_file = [one for one in events if not isinstance(one, EndEvent)], [replace(first, suite=""), *rest]
    for other in (unfinished, own_file, solution_of("two-at-once"), solution_of("store-lost")):
        assert runbook_command(TrialHistory(other)) == ""
        assert "runbook" not in Page(render_report([other], find_runbook_page=runbook.find_page)).text.lower()


def test_the_report_links_to_its_own_copy_of_the_runbook_page():
    page = Page(render_report([solution_of("slow-store")], find_runbook_page=runbook.find_page))
    assert page.all("href") == ["#runbook"]
    assert "runbook" in page.all("id")
    assert "One store has a slow disk" in page.text
    assert "```" not in page.text


def test_every_oncall_drill_has_a_page_without_test_markers():
    for name in catalogue.names("oncall"):
        assert runbook.read_page(name).startswith("# ")
        assert "<!--" not in runbook.read_page(name)
    assert "## Variables" in runbook.read_index()


@pytest.mark.parametrize("name", ["store-lost", "../runbook", "slow-stor"])
def test_other_names_have_no_page(name):
    assert runbook.find_page(name) == ""
    with pytest.raises(Misuse, match="the runbook has no page"):
        runbook.read_page(name)
