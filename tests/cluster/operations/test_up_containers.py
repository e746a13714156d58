"""Tests for `up` on a runtime that has a restart policy and starts the stores only after PD is ready."""

from __future__ import annotations

import asyncio
import json
import time
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import pytest
from stub_cluster import TIKVS, RecordingListener, StubCluster

from drillyard.health.checks import CheckStatus, HealthCheck
from drillyard.health.report import ClusterStatus, Problem, Report, ReportOutcome
from drillyard.model.member import EndedBy, Exit
from drillyard.operations.up import up
from drillyard.runtimes.compose.docker import DockerCommandFailed
from drillyard.runtimes.contract import UpRequest

RACE = (
    '[FATAL] [lib.rs:465] ["failed to get timestamp from PD: '
    'Other(\\"[components/pd_client/src/tso.rs:100]: Timestamp channel is dropped\\")"]'
)
FILES = (
    '[FATAL] ["the maximum number of open file descriptors is too small, got 20000, expect greater or equal to 123880"]'
)
RESTART_NOTICE = "exited because it requested a timestamp before PD was ready; restarting it once"
SetUp = Callable[[StubCluster], None]


def bring_up(directory: Path, set_up: SetUp, heard: RecordingListener | None = None) -> tuple[Report, StubCluster]:
    """Run `up` on a stub cluster after `set_up` has prepared it."""

    async def run() -> tuple[Report, StubCluster]:
        async with StubCluster(directory) as stub:
            set_up(stub)
            return await up(stub.access(heard), UpRequest("stub", timeout_s=60)), stub

    return asyncio.run(run())


def end(stub: StubCluster, member: str, words: str = "", *, code: int = 1) -> None:
    """Make the member log `words` and exit unexpectedly."""
    append_log(stub, member, words)
    stub.runtime.end(member, Exit(code, None, False, time.time()))


def crash_and_restart(stub: StubCluster, member: str, words: str = "") -> None:
    """Make the member log `words`, exit, and be restarted by its restart policy before the next probe."""
    append_log(stub, member, words)
    stub.runtime.change(member, exit=Exit(1, None, False, time.time(), "restarted by its policy"), restarts=1, starts=2)


def append_log(stub: StubCluster, member: str, words: str) -> None:
    with (stub.directory / "logs" / f"{member}.log").open("a") as log:
        log.write(f"{words}\n")


def problem_of(report: Report) -> Problem:
    assert report.trouble is not None
    return report.trouble


def timeline_matches(report: Report, words: str) -> list[str]:
    return [entry.text for entry in report.timeline if words in entry.text]


class ScriptedListener(RecordingListener):
    """A listener that runs the next of its `steps` after each status update."""

    def __init__(self) -> None:
        super().__init__()
        self.steps: list[Callable[[], object]] = []

    def see(self, picture: ClusterStatus) -> None:
        super().see(picture)
        if self.steps:
            self.steps.pop(0)()


# --- delayed store start ---


def test_stores_start_once_after_timestamps_check_passes(tmp_path: Path) -> None:
    heard = RecordingListener()
    before: list[list[CheckStatus]] = []

    def set_up(stub: StubCluster) -> None:
        stub.world.timestamps[:0] = [(500, 9), (500, 8), (500, 9), (500, 9)]  # fails the timestamps check twice
        stub.runtime.hold_back(*TIKVS)
        stub.runtime.after_start = lambda member: before.append(
            [picture.readiness.of(HealthCheck.TIMESTAMPS).status for picture in heard.pictures]
        )

    report, stub = bring_up(tmp_path, set_up, heard)
    assert report.ending is ReportOutcome.OK
    assert stub.runtime.rest_starts == 1
    assert len(before) == 3, "every store must be started"
    assert before[0][:3] == [CheckStatus.VIOLATED, CheckStatus.VIOLATED, CheckStatus.HOLDS]
    first = heard.pictures[0].readiness.of(HealthCheck.PROCESSES)
    assert first.status is CheckStatus.UNKNOWN
    assert first.members == TIKVS
    opened = [entry.gate for entry in report.timeline if entry.gate]
    assert opened.index("timestamps") < opened.index("processes") < opened.index("stores-up")


def test_stores_do_not_start_without_pd_quorum(tmp_path: Path) -> None:
    heard = ScriptedListener()
    starts: list[int] = []

    def set_up(stub: StubCluster) -> None:
        stub.runtime.hold_back(*TIKVS)
        stub.world.leader = dict.fromkeys(stub.world.leader, "")
        heard.steps = [
            lambda: starts.append(stub.runtime.rest_starts),
            lambda: stub.world.leader.update(dict.fromkeys(stub.world.leader, "pd0")),
        ]

    report, stub = bring_up(tmp_path, set_up, heard)
    assert report.ending is ReportOutcome.OK
    assert starts == [0]
    assert stub.runtime.rest_starts == 1


def test_running_members_are_not_started_again(tmp_path: Path) -> None:
    report, stub = bring_up(tmp_path, lambda stub: None)
    assert report.ending is ReportOutcome.OK
    assert (stub.runtime.rest_starts, stub.runtime.started_again) == (0, [])


def test_failed_store_start_aborts_wait_and_saves_evidence(tmp_path: Path) -> None:
    heard = RecordingListener()
    fix = "raise the daemon's own limit"

    def set_up(stub: StubCluster) -> None:
        stub.runtime.hold_back(*TIKVS)
        stub.runtime.rest_refusal = DockerCommandFailed("the daemon may not give so many open files", fix)

    with pytest.raises(
        DockerCommandFailed, match="the daemon may not give so many open files; raise the daemon's own limit"
    ):
        bring_up(tmp_path, set_up, heard)
    trouble = heard.trouble
    assert trouble is not None
    assert trouble.text == (
        "stub: the daemon may not give so many open files; raise the daemon's own limit; the members keep running"
    )
    assert trouble.is_saved
    assert trouble.state.startswith("3 of 6 members running")
    bundle = Path(trouble.evidence)
    assert bundle.name.endswith("-cut-short")
    assert fix in (bundle / "timeline.txt").read_text()
    assert "Welcome, I am pd0" in (bundle / "logs" / "pd0.log").read_text()
    assert json.loads((bundle / "verdicts.json").read_text())


# --- tolerated exits ---


def inject_timestamp_race(
    stub: StubCluster, member: str, times: int, how: Callable[[StubCluster, str, str], None]
) -> None:
    """Delay the stores, and make `member` exit with the timestamp race error on its first `times` starts."""
    stub.runtime.hold_back(*TIKVS)
    left = [times]

    def crash_on_start(started: str) -> None:
        if started == member and left[0]:
            left[0] -= 1
            how(stub, member, RACE)

    stub.runtime.after_start = crash_on_start


def test_store_is_restarted_after_timestamp_race(tmp_path: Path) -> None:
    report, stub = bring_up(tmp_path, lambda stub: inject_timestamp_race(stub, "tikv1", 1, end))
    assert report.ending is ReportOutcome.OK
    assert report.trouble is None
    assert stub.runtime.started_again == ["tikv1"]
    assert timeline_matches(report, "restarting it once") == [f"tikv1 {RESTART_NOTICE}"]
    assert timeline_matches(report, "tikv1 exited: exit code 1, unexpected")


def test_two_stores_are_restarted_after_timestamp_race(tmp_path: Path) -> None:
    def set_up(stub: StubCluster) -> None:
        stub.runtime.hold_back(*TIKVS)
        fallen: set[str] = set()

        def crash_on_start(started: str) -> None:
            if started != "tikv0" and started not in fallen:
                fallen.add(started)
                end(stub, started, RACE)

        stub.runtime.after_start = crash_on_start

    report, stub = bring_up(tmp_path, set_up)
    assert report.ending is ReportOutcome.OK
    assert sorted(stub.runtime.started_again) == ["tikv1", "tikv2"]
    assert sorted(timeline_matches(report, "restarting it once")) == [
        f"tikv1 {RESTART_NOTICE}",
        f"tikv2 {RESTART_NOTICE}",
    ]


def test_timestamp_race_is_tolerated_after_automatic_restart(tmp_path: Path) -> None:
    report, stub = bring_up(tmp_path, lambda stub: inject_timestamp_race(stub, "tikv1", 1, crash_and_restart))
    assert report.ending is ReportOutcome.OK
    assert stub.runtime.started_again == []
    assert timeline_matches(report, "restarting it once") == [f"tikv1 {RESTART_NOTICE}"]
    processes = next(row for row in report.gates if row.gate == HealthCheck.PROCESSES)
    assert processes.text == "6 of 6 members running; tikv1 was restarted once by its restart policy"


def test_second_timestamp_race_fails_up(tmp_path: Path) -> None:
    report, stub = bring_up(tmp_path, lambda stub: inject_timestamp_race(stub, "tikv1", 2, end))
    assert report.ending is ReportOutcome.MEMBER_EXITED
    assert stub.runtime.started_again == ["tikv1"]
    assert timeline_matches(report, "restarting it once") == [f"tikv1 {RESTART_NOTICE}"]
    trouble = problem_of(report)
    assert trouble.culprit == "tikv1"
    assert trouble.cause is not None
    assert trouble.cause.name == "timestamp-race"
    assert trouble.is_saved


@pytest.mark.parametrize("how", [end, crash_and_restart], ids=["stays down", "is restarted"])
def test_pd_exit_always_fails_up(tmp_path: Path, how: Callable[[StubCluster, str, str], None]) -> None:
    heard = ScriptedListener()

    def set_up(stub: StubCluster) -> None:
        stub.runtime.hold_back(*TIKVS)
        stub.world.timestamps[:0] = [(500, 9), (500, 8)]
        heard.steps = [lambda: how(stub, "pd1", RACE)]

    report, stub = bring_up(tmp_path, set_up, heard)
    assert report.ending is ReportOutcome.MEMBER_EXITED
    assert stub.runtime.started_again == []
    assert timeline_matches(report, "restarting it once") == []
    assert problem_of(report).culprit == "pd1"


def test_other_exit_alongside_timestamp_race_fails_up(tmp_path: Path) -> None:
    def set_up(stub: StubCluster) -> None:
        stub.runtime.hold_back(*TIKVS)

        def crash_on_start(started: str) -> None:
            if started == "tikv2":  # tikv2 starts last, so both exits appear in the same status update
                end(stub, "tikv1", RACE)
                end(stub, "tikv2", FILES)

        stub.runtime.after_start = crash_on_start

    report, stub = bring_up(tmp_path, set_up)
    assert report.ending is ReportOutcome.MEMBER_EXITED
    assert stub.runtime.started_again == []


# --- fatal exits ---


def test_exit_fails_up_despite_automatic_restart(tmp_path: Path) -> None:
    heard = ScriptedListener()

    def set_up(stub: StubCluster) -> None:
        stub.world.checks = {"pending-peer": 1}  # fails a health check, so `up` has to wait
        heard.steps = [lambda: crash_and_restart(stub, "tikv1")]

    report, _ = bring_up(tmp_path, set_up, heard)
    assert report.ending is ReportOutcome.MEMBER_EXITED
    trouble = problem_of(report)
    assert trouble.gate == "processes"
    assert trouble.lacks == ("tikv1 exited with code 1, and is running again",)
    assert trouble.text == "stub is not healthy: tikv1 exited with code 1, and is running again"
    assert trouble.state == "6 of 6 members running"
    assert trouble.cause is not None
    assert (trouble.cause.name, trouble.cause.members) == ("unknown", ("tikv1",)), "the cause must not be guessed"


def test_exit_and_restart_before_the_wait_is_ignored(tmp_path: Path) -> None:
    old = Exit(1, None, False, time.time() - 60, "restarted by its policy")
    report, _ = bring_up(tmp_path, lambda stub: stub.runtime.change("tikv1", exit=old, restarts=1))
    assert report.ending is ReportOutcome.OK


CAUSES: list[tuple[str, str, Exit, str]] = [
    ("open files", FILES, Exit(1, None, False, 0.0), "open-files"),
    ("out of memory", "", Exit(None, 9, False, 0.0, "", True), "out-of-memory"),
    ("docker kill", "", Exit(None, 9, False, 0.0, by=EndedBy.DOCKER), "killed"),
    ("a crash", "", Exit(None, 11, False, 0.0), "crashed"),
    (
        "could not be started",
        "",
        Exit(127, None, False, 0.0, by=EndedBy.NOT_STARTED, error="no such file"),
        "cannot-run",
    ),
]


@pytest.mark.parametrize(("words", "how", "name"), [case[1:] for case in CAUSES], ids=[case[0] for case in CAUSES])
def test_report_includes_exit_cause(tmp_path: Path, words: str, how: Exit, name: str) -> None:
    def set_up(stub: StubCluster) -> None:
        stub.runtime.hold_back(*TIKVS)

        def crash_on_start(started: str) -> None:
            if started == "tikv2":
                append_log(stub, "tikv2", words)
                stub.runtime.end("tikv2", replace(how, at=time.time()))

        stub.runtime.after_start = crash_on_start

    report, stub = bring_up(tmp_path, set_up)
    assert report.ending is ReportOutcome.MEMBER_EXITED
    assert stub.runtime.started_again == []
    trouble = problem_of(report)
    assert trouble.culprit == "tikv2"
    assert trouble.cause is not None
    assert trouble.cause.name == name
    kept = json.loads((Path(trouble.evidence) / "report.json").read_text())
    assert kept["trouble"]["cause"]["name"] == name
