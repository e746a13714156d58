"""Tests for computing and formatting conformance results, and for checking pd-ctl's output."""

from __future__ import annotations

import math
from itertools import islice, product
from pathlib import Path

import pytest

from drillyard.conformance import faults, jobs, juicefs, pd_ctl, suite
from drillyard.conformance.pd_ctl import PdCtlCommand, command_error
from drillyard.conformance.programs import INSTALL_HINTS, ProgramMissing, ProgramResult
from drillyard.conformance.results import (
    ConformanceCheck,
    ConformanceReport,
    ConformanceResult,
    ConformanceRow,
    format_row,
    render_markdown,
)
from drillyard.conformance.suite import SuiteOptions
from drillyard.errors import Misuse

GOOD = ConformanceCheck("put", True, note="9 keys")
BAD = ConformanceCheck("get", False, "it said\n  nothing")
PASSED = ConformanceRow("client", "1.0", "raw", (GOOD, GOOD))
FAILED = ConformanceRow("client", "1.0", "txn", (GOOD, BAD))
NOT_RUN = ConformanceRow("other", "", "raw", not_run="other is not on this machine", mend="install it")


def report(*rows: ConformanceRow) -> ConformanceReport:
    return ConformanceReport(rows, at=1_795_000_000.0, emulated="8.1.0", elapsed_s=61.4)


@pytest.mark.parametrize(
    ("row", "result"),
    [
        (PASSED, ConformanceResult.PASSED),
        (FAILED, ConformanceResult.FAILED),
        (NOT_RUN, ConformanceResult.NOT_RUN),
        (
            ConformanceRow("client", "1.0", "raw"),
            ConformanceResult.FAILED,
        ),  # a row without any checks fails
    ],
)
def test_row_result(row: ConformanceRow, result: ConformanceResult) -> None:
    assert row.result is result


def test_skipped_row_makes_report_incomplete_but_not_failed() -> None:
    assert report(PASSED).has_passed
    assert report(PASSED).is_complete
    assert report(PASSED, NOT_RUN).has_passed
    assert not report(PASSED, NOT_RUN).is_complete
    assert not report(PASSED, FAILED).has_passed


def test_program_is_absent_if_all_its_rows_were_skipped() -> None:
    assert report(PASSED, NOT_RUN).absent == ("other",)
    assert report(PASSED, ConformanceRow("client", "", "mount", not_run="FUSE is not on this machine")).absent == ()


def test_rows_show_failures_and_install_hints() -> None:
    assert format_row(FAILED) == ["failed   client 1.0: txn (1 of 2 passed)", "  failed: get: it said nothing"]
    assert format_row(NOT_RUN)[1] == "  fix: install it"


def test_markdown_has_every_row_and_the_date() -> None:
    page = render_markdown(report(PASSED, FAILED, NOT_RUN))
    assert "Run on 2026-11-18" in page
    assert "1 passed, 1 failed, 1 not run; 3 of 4 checks passed in 61 s" in page
    assert "| client | 1.0 | raw | passed: 2 of 2 |" in page
    assert "| client | 1.0 | txn | **failed**: 1 of 2 passed |" in page
    assert "| other |  | raw | not run: other is not on this machine |" in page
    assert "- failed: `get`: it said nothing" in page
    assert "`put`" not in page


@pytest.mark.parametrize(
    ("prints", "said", "is_good"),
    [
        (pd_ctl.JSON, '{"count": 0}', True),
        (pd_ctl.JSON, "null", True),
        (pd_ctl.JSON, "Failed to get store: [404] 404 page not found", False),
        (pd_ctl.JSON, '"[PD:cluster:ErrNotBootstrapped]TiKV cluster not bootstrapped"', False),
        (pd_ctl.JSON, "", False),
        (pd_ctl.SUCCESS, "Success! The store is set as Offline.", True),
        (pd_ctl.SUCCESS, "Failed! [405]", False),
        (pd_ctl.SUCCESS, "", False),
    ],
)
def test_pd_ctl_output_is_validated(prints: str, said: str, is_good: bool) -> None:
    assert (command_error(PdCtlCommand("x", prints), 0, said, "") == "") is is_good


def test_pd_ctl_fails_on_timeout_or_nonzero_exit() -> None:
    assert "timed out" in command_error(PdCtlCommand("x"), None, "{}", "")
    assert "exit code 1: boom" in command_error(PdCtlCommand("x"), 1, "", "boom")


def test_client_checks_are_parsed_from_json_lines() -> None:
    out = '{"check": "a", "passed": true, "note": "9"}\nnoise\n{"check": "b", "passed": false, "why": "c"}\n'
    assert jobs._parse_checks(ProgramResult(0, out, "")) == (
        ConformanceCheck("a", True, note="9"),
        ConformanceCheck("b", False, "c"),
    )


@pytest.mark.parametrize(
    ("ran", "why"), [(ProgramResult(0, "", ""), "no checks were reported"), (ProgramResult(None, "", ""), "timed out")]
)
def test_client_fails_on_empty_output_or_timeout(ran: ProgramResult, why: str) -> None:
    (check,) = jobs._parse_checks(ran)
    assert not check.is_passed
    assert why in check.why


def test_every_required_program_has_install_hint() -> None:
    needed = {name for part in suite.JOB_GROUPS for job in part.jobs for name in job.needs}
    assert needed <= set(INSTALL_HINTS)
    assert all(ProgramMissing(name).fix for name in INSTALL_HINTS)


def test_rows_are_unique() -> None:
    rows = [(job.program, job.area, job.needs, part.pd) for part in suite.JOB_GROUPS for job in part.jobs]
    assert len(rows) == len(set(rows))


def test_program_names_are_case_insensitive() -> None:
    assert SuiteOptions(("juicefs", "PD")).selected_programs() == ("JuiceFS", "PD")
    assert set(SuiteOptions().selected_programs()) >= {"client-go", "client-rust", "client-java", "JuiceFS", "pd-ctl"}


@pytest.mark.parametrize(
    "wanted", [SuiteOptions(("jucefs",)), SuiteOptions(duration_s=0.0), SuiteOptions(duration_s=math.nan)]
)
def test_invalid_options_are_rejected(wanted: SuiteOptions) -> None:
    with pytest.raises(Misuse):
        wanted.selected_programs()


def test_each_minute_has_every_kind_of_fault() -> None:
    """A fault and its recovery take about ten seconds, so six faults fill a minute."""
    injected = list(islice(faults.fault_schedule(["tikv0", "tikv1", "tikv2"], ["pd0", "pd1", "pd2"]), 18))
    for start in range(0, 18, 6):
        kinds = [(operation, member.rstrip("012")) for operation, member in injected[start : start + 6]]
        assert sorted(kinds) == sorted(product(faults.KINDS, ("tikv", "pd")))
    assert len(set(injected)) == 18, "three rounds must inject every fault into every member"


def test_files_that_differ_are_found(tmp_path: Path) -> None:
    for name, files in {
        "expected": {"same": b"1", "changed": b"1", "gone": b""},
        "found": {"same": b"1", "changed": b"2"},
    }.items():
        for file, content in files.items():
            (tmp_path / name / "folder").mkdir(parents=True, exist_ok=True)
            (tmp_path / name / "folder" / file).write_bytes(content)
    assert juicefs._differing_files(tmp_path / "expected", tmp_path / "found") == ["folder/changed", "folder/gone"]
