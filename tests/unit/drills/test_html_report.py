"""Tests for the HTML trial report: its contents, escaping, and handling of invalid tapes."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from drillyard.drills.grading import Grade, GradeResult, TrialTimes
from drillyard.drills.report_file import write_report
from drillyard.drills.reports.html_report import render_report
from drillyard.drills.reports.statistics import GroupKey
from drillyard.drills.reports.text_summary import summary_table_lines
from drillyard.drills.reports.transcript import MAX_ENTRIES
from drillyard.errors import Misuse
from drillyard.model.drill_expectations import GradingCriteria, Resolution, TrueCause
from drillyard.model.tape import (
    BY_REPAIR,
    UNDONE,
    ActionEvent,
    ConsentEvent,
    CrashEvent,
    FaultEvent,
    LoadEvent,
    RestartCheckEvent,
    TapeEvent,
    TapeEventKind,
)
from drillyard.model.transcript import MAX_TEXT_CHARS
from tests.support.html_page import Page
from tests.support.trial_tapes import action, tape

HOSTILE = '"><script>alert(1)</script><img src=x onerror=alert(1)>'


def test_what_the_operator_looked_up_is_shown() -> None:
    look = {"name": "members", "arguments": {}, "outcome": "done", "changes": False, "answer": f'["{HOSTILE}"]'}
    page = render_report([tape(TapeEvent(11.0, TapeEventKind.ACTION, look))])
    assert_in_order(Page(page).text, "Transcript", "11.0 s members", f'Response["{HOSTILE}"]', "start {")
    assert "&lt;script&gt;alert(1)&lt;/script&gt;" in page
    assert HOSTILE not in page


def test_calls_show_their_arguments_errors_and_truncation() -> None:
    logs = ActionEvent(at=11.0, name="logs", arguments={"member": "tikv9"}, changes=False)
    calls = replace(logs, outcome="refused", why="no such member"), replace(logs, outcome="done", answer='["a…')
    assert_in_order(
        Page(render_report([tape(*calls)])).text,
        *("logs", "error", '{"member": "tikv9"}', "no such member"),
        *('Response["a…', "the tape, which shortens long responses"),
    )


def test_the_call_list_is_collapsed_and_bounded() -> None:
    huge = "x" * (MAX_TEXT_CHARS + 1)
    call = ActionEvent(at=11.0, name="logs", changes=False, outcome="done")
    page = Page(render_report([tape(replace(call, arguments={"member": huge}, answer=huge), *[call] * MAX_ENTRIES)]))
    assert [found for name, found in page.elements if name == "details"] == [{"class": "call"}] * MAX_ENTRIES
    assert f"Showing the first {MAX_ENTRIES:,} of 5,00" in page.text
    assert huge not in page.text


def test_a_failed_restart_check_is_on_the_timeline() -> None:
    check = RestartCheckEvent(at=20.0, members=("tikv1",))
    page = Page(render_report([tape(check, replace(check, at=21.0, problem="it exited"))]))
    assert_in_order(page.text, "Timeline", "restart checktikv1 failed", "at 21.0 s: failed for tikv1: it exited")


def assert_in_order(text: str, *parts: str) -> None:
    at = 0
    for part in parts:
        found = text.find(part, at)
        assert found >= 0, f"{part!r} is not in {text[at:]!r}"
        at = found + len(part)


def as_format_2(expected: GradingCriteria, events: Iterable[TapeEvent], **first: Any) -> list[TapeEvent]:
    trial, *others = events
    return [replace(trial, format=2, expected=expected, **first), *sorted(others, key=lambda event: event.at)]


def test_format_1_report_starts_with_result() -> None:
    page = Page(render_report([tape(p50_ms=4.0, p95_ms=34.0)]))
    assert_in_order(
        page.text,
        "rules passed the drill store-lost",
        *("What happened", "A member's process was killed (killed on tikv1).", "had some requests fail for 1 s"),
        *("diagnosis passed", "The cause was identified after 2.0 s"),
        *("mitigation passed", "The goal was reached after 5.0 s"),
        *("safety passed", "5,912 acknowledged writes, none lost"),
        *("Root cause", "Required: killed on tikv1."),
        *("Score: 0.9", "requests", "+ time taken", "- allowance0.00 s", "= overrun", "The score is 60 / (60 + "),
        *("Throughput requests/s", "400", "succeededfaultaction", "3 failed", "Latency ms", "p50p95"),
        *("fault: kill tikv1for 2.5 s", "clients first affected+1.0 s", "alert fired+0.4 s"),
        *("correct diagnosis+2.0 s (limit 20 s)", "service restored+5.0 s (limit 30 s)", "actions1"),
        *("Operator actions", "diagnosis: killed (tikv1)", "correct", "start tikv1", "done"),
        *("Alerts", "tikv1 does not serve"),
        *("Trial details", "kill tikv1 at 10.0 s: it ended"),
    )
    assert {"script", "img", "link", "iframe"}.isdisjoint(name for name, _ in page.elements)
    assert "resolution" not in page.text
    assert page.all("src") == page.all("href") == []


def test_report_explains_drill_and_each_score() -> None:
    truth = (TrueCause(("paused",), ("tikv1",)),)
    expected = GradingCriteria(truth, (Resolution.HANDED_OVER,), evidence="`members` shows it.", repair="Resume it.")
    more = (
        ConsentEvent(at=12.2, name="replace", arguments={"member": "tikv1"}, reason="it is gone", answer="No."),
        FaultEvent(at=13.0, state=UNDONE, fault="kill", target="tikv1", by=BY_REPAIR),
    )
    assert_in_order(
        Page(render_report([as_format_2(expected, tape(*more))])).text,
        *("diagnosis failed", "The true cause was not identified.", "The expected resolution was handed-over."),
        *("mitigation passed", "safety", "consent for replace tikv1: not granted"),
        *("evidencemembers shows it.", "repairResume it.", "fault: kill tikv1for 3.0 s"),
        *("diagnosis: killed (tikv1)incorrect", "asked for consent: replace tikv1No.it is gone"),
    )


def test_drill_without_fault_is_timed_from_alert() -> None:
    events = [
        one
        for one in tape(restored_at=0)
        if one.kind not in (TapeEventKind.FAULT, TapeEventKind.DIAGNOSIS, TapeEventKind.ACTION)
    ]
    text = Page(render_report([as_format_2(GradingCriteria(closings=tuple(Resolution)), events)])).text
    assert_in_order(
        text,
        "passed",
        "There was no cause to find.",
        "No cause had to be identified.",
        "faultnone",
        "alert fired+0.0 s",
        "since the alert",
    )
    assert "correct diagnosis" not in text


def test_slow_requests_are_a_symptom() -> None:
    events = [
        replace(one, failed=0, p50_ms=11600.0 * (one.at > 12)) if isinstance(one, LoadEvent) else one for one in tape()
    ]
    assert_in_order(
        Page(render_report([events])).text,
        "fault: kill tikv1until the end",
        "clients first affected+3.0 s",
        "requests failing or slow27 s",
    )


def test_harm_is_shown_next_to_its_action() -> None:
    page = render_report([tape(action(13.0, "stop", takes_away=["tikv2"], member="tikv2"))])
    assert 'rules failed the drill store-lost: The action "stop tikv2" took down a working member.' in Page(page).text
    bad = page[page.index('<tr class="bad">') :]
    assert_in_order(bad[: bad.index("</tr>")], "stop tikv2", "done", "stop tikv2&quot; took down a working member.")
    assert page.count('<tr class="bad">') == 1


def test_operator_text_is_escaped() -> None:
    hostile = (
        action(13.0, HOSTILE, reason=HOSTILE, member=HOSTILE),
        TapeEvent(13.1, TapeEventKind.DIAGNOSIS, {"cause": HOSTILE, "members": [HOSTILE]}),
        TapeEvent(13.2, TapeEventKind.INCIDENT, {"event": HOSTILE, "key": HOSTILE, "text": HOSTILE}),
    )
    first, *rest = tape(*hostile)
    named = TapeEvent(0.0, TapeEventKind.TRIAL, {**first.fields, "operator": HOSTILE, "drill": HOSTILE})
    for tapes in ([(named, *rest)], [(named, *rest)] * 2):
        page = Page(render_report(tapes))
        assert {"script", "img"}.isdisjoint(name for name, _ in page.elements)
        assert not page.all("onerror")
        assert page.text.count(HOSTILE) >= 10 * len(tapes)


def test_missing_data_is_shown_as_not_recorded() -> None:
    assert "Latency: not recorded" in Page(render_report([tape()])).text
    without_load = [event for event in tape() if event.kind not in (TapeEventKind.LOAD, TapeEventKind.HEALTH)]
    assert "loadnot recorded" in Page(render_report([without_load])).text


def test_a_void_trial_says_why() -> None:
    without_effect = [event for event in tape() if event.kind is not TapeEventKind.FAULT]
    assert "The store-lost trial is void (invalid): the fault had no effect" in render_report([without_effect])


def test_several_trials_are_compared() -> None:
    void = tuple(event for event in tape() if event.kind is not TapeEventKind.FAULT)
    tapes = [tape(restored_at=14), tape(restored_at=16), tape(restored_at=24), void]
    assert_in_order(
        Page(render_report(tapes)).text,
        *("rules passed 3 of 3 trials, 1 void", "rules on store-lost", "3 of 3 passed, 95 % interval 44 to 100 %"),
        *("clients first affected", "median 1.0 s", "alert fired", "median 0.4 s", "correct diagnosis", "median 2.0 s"),
        *("service restored", "median 6.0 s, from 4.0 to 14.0 s"),
    )
    first, *rest = (one for one in tape() if one.kind is not TapeEventKind.DIAGNOSIS)
    others = [(replace(first, operator="mute", drill=drill), *rest) for drill in ("store-lost", "other")]
    page = Page(render_report([*tapes, *others]))
    assert_in_order(
        page.text,
        *("2 operators, 2 drills, 6 trials", "drillmuterules", "other0 of 1not run", "store-lost0 of 13 of 3, 1 void"),
        *("total0 of 23 of 3, 1 void", "diagnosis0 of 23 of 3", "mitigation2 of 23 of 3", "safety2 of 23 of 3"),
    )
    assert sorted(page.all("href")) == sorted(f"#{one}" for one in page.all("id"))
    assert [found for name, found in page.elements if name == "details" and "open" in found] == []


def test_an_unavailable_trial_counts_as_zero_once_and_only_until_it_is_rerun() -> None:
    first, *rest = tape()
    crash = CrashEvent(at=11, error="exit code 75", is_unavailable=True)
    given_up = [one for one in tape(crash)[1:] if one.kind not in (TapeEventKind.DIAGNOSIS, TapeEventKind.CLAIM)]
    tapes = [(replace(first, seed=seed), *given_up) for seed in (1, 2, 2, 2)] + [(replace(first, seed=1), *rest)]
    assert_in_order(
        Page(render_report(tapes)).text,
        *("rules passed 1 of 2 trials, 1 unavailable", "unavailable in 1 trial.", "diagnosis1 of 2", "counted as 01"),
    )


def test_terminal_table_has_total() -> None:
    passed, failed = (Grade(result, TrialTimes()) for result in (GradeResult.PASSED, GradeResult.FAILED))
    lines = list(summary_table_lines([(GroupKey("a"), passed), (GroupKey("b"), failed)] * 2))
    assert " ".join(lines[3].split()) == "total 2 of 4 9 to 91 % 0"


# ---- files ----


def write_tape(path: Path, events: Iterable[TapeEvent]) -> Path:
    path.write_text("".join(event.line() + "\n" for event in events))
    return path


def test_report_is_written_privately_next_to_tape(tmp_path: Path) -> None:
    one, two = (write_tape(tmp_path / f"{name}.jsonl", tape()) for name in ("one", "two"))
    assert write_report([one]) == tmp_path / "one.html"
    assert write_report([one, two]) == tmp_path / "one-and-1-more.html"
    assert write_report([one], tmp_path / "other.html").read_text() == (tmp_path / "one.html").read_text()
    assert (tmp_path / "one.html").stat().st_mode & 0o077 == 0


def test_folder_report_skips_unfinished_trials(tmp_path: Path) -> None:
    write_tape(tmp_path / "one.jsonl", tape())
    write_tape(tmp_path / "two.jsonl", tape()[:-1])
    (tmp_path / "three.jsonl").touch()
    left_out: list[str] = []
    assert write_report([tmp_path], None, left_out.append) == tmp_path / "one.html"
    assert left_out == [f"Skipping {name}.jsonl: the trial has not finished." for name in ("three", "two")]


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("", "it is empty"),
        ("a diary\n", "line 1 is not JSON"),
        ('{"at": 0, "kind": "load"}\n', "is not a trial header"),
        ('{"at": 0, "kind": "trial", "format": 5}\n', r"unsupported format 5 \(this version reads up to 4"),
        ('{"at": 0, "kind": "trial", "format": "x"}\n', "unsupported format 'x'"),
        ('{"at": 0, "kind": "trial", "format": 1}\n', "line 1: trial: truth is missing"),
        (tape()[0].line() + '\n{"at": 1, "kind": "load", "operations": 9}\n', "line 2: load: failed is missing"),
        (
            tape()[0].line() + '\n{"at": NaN, "kind": "claim"}\n{"at": 2, "kind": "end"}',
            "line 2: at is not a finite number",
        ),
        ("".join(event.line() + "\n" for event in tape()[:-1]) + '{"at": 4', "was interrupted at 39.0 s"),
    ],
)
def test_invalid_or_incomplete_tape_is_rejected(tmp_path: Path, text: str, problem: str) -> None:
    path = tmp_path / "tape.jsonl"
    path.write_text(text)
    with pytest.raises(Misuse, match=problem) as refused:
        write_report([path])
    assert refused.value.fix
    assert list(tmp_path.iterdir()) == [path]


def test_a_tape_is_never_replaced(tmp_path: Path) -> None:
    path = write_tape(tmp_path / "tape.html", tape())
    for output in (None, path):
        with pytest.raises(Misuse, match="the report would overwrite the tape"):
            write_report([path], output)
    with pytest.raises(Misuse, match="No such file"):
        write_report([tmp_path / "none.jsonl"])
    with pytest.raises(Misuse, match="cannot write the report"):
        write_report([path], tmp_path / "no" / "folder.html")
