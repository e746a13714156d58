"""Tests for resetting a running cluster: restoring members, deleting keys and reporting failures."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from pathlib import Path

import pytest
from stub_cluster import StubCluster, StubState

from drillyard.errors import RuntimeRefusal
from drillyard.health.report import ReportOutcome, ResetReport
from drillyard.model.member import Exit
from drillyard.operations.reset import reset

Arrange = Callable[[StubCluster], object]
TIMEOUT_S = 30.0


def after_reset(
    directory: Path, arrange: Arrange = lambda stub: None, timeout_s: float = TIMEOUT_S
) -> tuple[ResetReport, StubState]:
    async def run() -> tuple[ResetReport, StubState]:
        async with StubCluster(directory) as stub:
            stub.world.keys.update({b"": b"empty key", b"a": b"1", b"\xff\xff\xff\xff": b"last"})
            arrange(stub)
            return await reset(stub.access(), timeout_s), stub.world

    return asyncio.run(run())


def test_reset_deletes_all_keys_and_restores_all_members(tmp_path: Path) -> None:
    def arrange(stub: StubCluster) -> None:
        stub.runtime.change("tikv1", running=False, pid=None, exit=Exit(None, 9, True, time.time() - 5))
        stub.runtime.change("pd2", paused=True)

    done, world = after_reset(tmp_path, arrange)
    assert done.ending is ReportOutcome.OK, done.report.trouble
    assert (done.started, done.resumed, done.is_data_deleted, done.evidence) == (("tikv1",), ("pd2",), True, "")
    assert {row.state for row in done.report.members} == {"running"}
    assert world.keys == {}


def test_reset_of_clean_cluster_changes_nothing(tmp_path: Path) -> None:
    done, _ = after_reset(tmp_path, lambda stub: stub.world.keys.clear())
    assert done.ending is ReportOutcome.OK
    assert (done.started, done.resumed, done.is_data_deleted) == ((), (), False)


def test_a_write_that_comes_late_is_deleted_too(tmp_path: Path) -> None:
    done, world = after_reset(tmp_path, lambda stub: setattr(stub.world, "returning_keys", 3))
    assert done.ending is ReportOutcome.OK
    assert world.keys == {}


NOT_EMPTIED = [
    (
        "the store rejects the scan",
        lambda stub: setattr(stub.world, "scan_refusal", "api version in the request, V1, does not match"),
        TIMEOUT_S,
        "a scan of column family default failed: api version in the request, V1, does not match",
    ),
    (
        "a client keeps writing",
        lambda stub: setattr(stub.world, "returning_keys", 1 << 60),
        2.0,
        "new keys appeared in column family default after the deletion: a client is writing",
    ),
]


@pytest.mark.parametrize(
    ("arrange", "timeout_s", "told"), [case[1:] for case in NOT_EMPTIED], ids=[case[0] for case in NOT_EMPTIED]
)
def test_failed_deletion_is_reported_with_evidence(
    tmp_path: Path, arrange: Arrange, timeout_s: float, told: str
) -> None:
    done, _ = after_reset(tmp_path, arrange, timeout_s)
    trouble = done.report.trouble
    assert done.ending is ReportOutcome.NOT_READY
    assert trouble is not None
    assert trouble.text == f"stub could not be emptied: {told}"
    assert (Path(trouble.evidence) / "report.json").is_file()


def test_failing_health_check_aborts_reset_before_deletion(tmp_path: Path) -> None:
    done, world = after_reset(tmp_path, lambda stub: stub.world.health.update(pd1=False), 1.0)
    assert done.ending is ReportOutcome.NOT_READY
    assert done.report.trouble is not None
    assert done.report.trouble.gate == "pd-quorum"
    assert Path(done.report.trouble.evidence).is_dir()
    assert world.keys


def test_evidence_of_unexpected_exit_is_saved_before_reset(tmp_path: Path) -> None:
    def arrange(stub: StubCluster) -> None:
        stub.runtime.change("tikv2", running=False, pid=None, exit=Exit(1, None, False, time.time()))

    done, _ = after_reset(tmp_path, arrange)
    assert done.ending is ReportOutcome.OK, done.report.trouble
    assert '"code": 1' in (Path(done.evidence) / "members.json").read_text()


def test_member_that_exits_during_reset_is_restarted_once(tmp_path: Path) -> None:
    """A member that exits once during the reset is restarted. If it keeps exiting, the reset fails."""

    def ends(stub: StubCluster, times: int) -> None:
        def end(_: str) -> None:
            nonlocal times
            if times:
                times -= 1
                stub.runtime.end("tikv2", Exit(1, None, False, time.time() + 0.01))

        stub.runtime.change("tikv1", running=False, pid=None, exit=Exit(None, 9, True, time.time() - 5))
        stub.runtime.after_start = end

    done, world = after_reset(tmp_path / "once", lambda stub: ends(stub, 1))
    assert done.ending is ReportOutcome.OK, done.report.trouble
    assert done.started == ("tikv1", "tikv2")
    assert '"code": 1' in (Path(done.evidence) / "members.json").read_text()
    assert world.keys == {}
    done, world = after_reset(tmp_path / "always", lambda stub: ends(stub, 100))
    assert done.ending is ReportOutcome.MEMBER_EXITED
    assert world.keys


def test_reset_aborts_if_evidence_cannot_be_saved(tmp_path: Path) -> None:
    (tmp_path / "evidence").write_text("no directory")

    async def run() -> StubState:
        async with StubCluster(tmp_path) as stub:
            stub.world.keys[b"a"] = b"1"
            stub.runtime.change("tikv2", running=False, pid=None, exit=Exit(1, None, False, time.time()))
            with pytest.raises(RuntimeRefusal, match="stub was not reset: evidence could not be saved"):
                await reset(stub.access())
            assert stub.runtime.started_again == []
            return stub.world

    assert asyncio.run(run()).keys
