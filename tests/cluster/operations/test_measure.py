"""Tests for outage measurement, using stubs that lose writes, reject requests or hang."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from pathlib import Path

import pytest
from stub_cluster import PDS, RecordingListener, StubCluster, regions_of

from drillyard.errors import Misuse, NoSuchMember, RuntimeRefusal
from drillyard.health.report import ReportOutcome
from drillyard.model.deployment import Operation
from drillyard.model.observation import PdChangeKind
from drillyard.operations import measure_outage
from drillyard.operations.measure_outage import OutageReport, OutageRequest, format_outage_report
from drillyard.probes import outage_clients
from drillyard.probes.outage_clients import OutageClient, choose_writer_keys
from drillyard.system.waiting import Clock, Deadline, poll_until
from drillyard.wire import errorpb
from drillyard.wire.keys import PROBE_PREFIX

StubChange = Callable[[StubCluster], None]
NOT_LEADER = errorpb.Error(message="peer is not leader", not_leader=errorpb.NotLeader(region_id=2))
TIMEOUT_S = 60.0
OUTAGE_S = 0.3


def outage_request(
    member: str = "tikv0", operation: Operation = Operation.KILL, timeout_s: float = TIMEOUT_S
) -> OutageRequest:
    return OutageRequest("stub", operation, member, timeout_s)


def run_measurement(
    directory: Path, strike: StubChange, wanted: OutageRequest | None = None, prepare: StubChange = lambda stub: None
) -> tuple[OutageReport, StubCluster]:
    """Measure one outage on a stub cluster. `strike` simulates the effect of the operation."""

    async def run() -> tuple[OutageReport, StubCluster]:
        async with StubCluster(directory) as stub:
            prepare(stub)
            stub.runtime.at_operation = lambda member: strike(stub)
            return await measure_outage.measure(stub.access(), wanted or outage_request()), stub

    return asyncio.run(run())


def refuse_for_a_while(stub: StubCluster) -> None:
    stub.world.refusal = NOT_LEADER
    asyncio.get_running_loop().call_later(OUTAGE_S, setattr, stub.world, "refusal", None)


def test_outage_is_measured_and_probe_keys_are_removed(tmp_path: Path) -> None:
    last: list[float] = []  # time of the last successful write, then the time at which the rejections stop

    def refuse(stub: StubCluster) -> None:
        refuse_for_a_while(stub)
        last.append(stub.world.written_at)
        asyncio.get_running_loop().call_later(OUTAGE_S, lambda: last.append(time.time()))

    report, stub = run_measurement(tmp_path, refuse)
    (one,) = report.regions
    assert stub.runtime.operated == [("kill", "tikv0")]
    assert one.gap is not None
    assert last[0] <= one.gap.begins < last[1] <= one.gap.ends, "the gap runs from one successful write to the next"
    assert (one.region_id, one.lost, one.is_served, report.ending, report.trouble) == (
        2,
        0,
        True,
        ReportOutcome.OK,
        None,
    )
    assert (stub.world.keys, report.keys_left, report.left_out) == ({}, (), 0)
    told = format_outage_report(report)
    assert told[0].startswith("tikv0 killed at ")
    assert told[1].startswith("region 2: last good write ")
    assert f"outage {one.gap.length_s:.3f} s; acknowledged writes lost: 0" in told[1]


def test_lost_writes_are_counted_despite_later_overwrites(tmp_path: Path) -> None:
    def lose_three(stub: StubCluster) -> None:
        refuse_for_a_while(stub)
        key = next(key for key in stub.world.keys if key.endswith(b"/0"))
        stub.world.keys[key] = b"%d" % (int(stub.world.keys[key]) - 3)

    report, _ = run_measurement(tmp_path, lose_three)
    assert [one.lost for one in report.regions] == [3]
    assert report.regions[0].is_served
    assert report.ending is ReportOutcome.WRITES_LOST
    assert report.trouble is not None
    assert report.trouble.text == "3 acknowledged writes were lost"


def test_killing_a_follower_causes_no_outage(tmp_path: Path) -> None:
    report, _ = run_measurement(tmp_path, lambda stub: None, outage_request("tikv2"))
    (one,) = report.regions
    assert (one.gap, one.noticed, one.moved, one.lost, report.ending) == (None, None, None, 0, ReportOutcome.OK)
    assert "region 2: no outage seen: longest gap " in format_outage_report(report)[1]


def test_slow_writes_are_not_reported_as_unavailable(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Progress messages must agree with the final report, which counts only failed requests as an outage."""
    monkeypatch.setattr(outage_clients, "ATTEMPT_S", TIMEOUT_S)  # no write times out, even on a busy machine
    stall_s = 5 * outage_clients.LATE_S
    heard, responsive = RecordingListener(), asyncio.Event()
    responsive.set()

    async def delay_response(store: str) -> None:
        if store in ("tikv1", "tikv2"):
            await asyncio.Event().wait()  # followers never accept a write
        await responsive.wait()

    def stall(member: str) -> None:
        responsive.clear()
        asyncio.get_running_loop().call_later(stall_s, responsive.set)

    async def run() -> OutageReport:
        async with StubCluster(tmp_path) as stub:
            monkeypatch.setattr(stub, "_block_if_hanging", delay_response)
            stub.runtime.at_operation = stall
            return await measure_outage.measure(stub.access(heard), outage_request("tikv2"))

    report = asyncio.run(run())
    assert report.regions[0].longest_s > outage_clients.LATE_S
    assert "region 2: no outage seen" in format_outage_report(report)[1]
    assert [entry.text for entry in heard.entries if "unavailable" in entry.text] == []


def test_stall_after_measurement_does_not_affect_result(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    end = OutageClient.request_stop

    def stall_at_the_end(stub: StubCluster) -> None:
        def stall(client: OutageClient[int]) -> None:
            stub.world.hanging.update(("tikv0", "tikv1", "tikv2"))
            asyncio.get_running_loop().call_later(0.05, end, client)
            asyncio.get_running_loop().call_later(3.0, stub.world.hanging.clear)

        monkeypatch.setattr(OutageClient, "request_stop", stall)

    report, stub = run_measurement(tmp_path, stall_at_the_end, outage_request("tikv2"))
    assert [(one.is_served, one.lost) for one in report.regions] == [(True, 0)]
    assert (report.ending, report.keys_left, stub.world.keys) == (ReportOutcome.OK, (), {})


def test_failure_to_recover_is_reported(tmp_path: Path) -> None:
    report, stub = run_measurement(
        tmp_path, lambda stub: setattr(stub.world, "refusal", NOT_LEADER), outage_request(timeout_s=2.0)
    )
    (one,) = report.regions
    assert (one.is_served, one.lost, report.ending) == (False, None, ReportOutcome.NOT_READY)
    assert report.trouble is not None
    assert report.trouble.text == "service did not stabilise within 2 s: region 2"
    assert "still unavailable after " in format_outage_report(report)[1]
    assert stub.world.keys == {}


def test_failover_is_detected_while_old_leader_hangs(tmp_path: Path) -> None:
    report, _ = run_measurement(
        tmp_path, lambda stub: stub.world.hanging.add("tikv0"), outage_request(operation=Operation.PAUSE)
    )
    (one,) = report.regions
    assert one.gap is not None
    assert (one.gap.left, one.gap.came in ("tikv1", "tikv2"), one.is_served, one.lost) == ("tikv0", True, True, 0)
    assert one.moved is not None


def test_timestamps_are_measured_when_the_member_is_a_pd(tmp_path: Path) -> None:
    def move_pd(stub: StubCluster) -> None:
        stub.world.leader = dict.fromkeys(PDS, "pd1")
        stub.world.hanging.add("pd0")

    def many(stub: StubCluster) -> None:
        stub.world.timestamps = [(500, number) for number in range(1, 100_000)]

    report, _ = run_measurement(tmp_path, move_pd, outage_request("pd0", Operation.PAUSE), many)
    assert report.timestamps is not None
    assert (report.timestamps.lost, report.ending) == (0, ReportOutcome.OK)
    for one in report.outages:
        assert one.noticed is not None
        assert (one.noticed.word, one.noticed.after) == (PdChangeKind.PD_LEADER, "pd1")


def test_decreasing_timestamps_are_reported(tmp_path: Path) -> None:
    def back(stub: StubCluster) -> None:
        stub.world.timestamps = [(400, 1), *((600, number) for number in range(1, 100_000))]

    def many(stub: StubCluster) -> None:
        stub.world.timestamps = [(500, number) for number in range(1, 100_000)]

    report, _ = run_measurement(tmp_path, back, outage_request("pd0"), many)
    assert report.timestamps is not None
    assert (report.timestamps.lost, report.ending) == (1, ReportOutcome.WRITES_LOST)
    assert report.trouble is not None
    assert report.trouble.text == "1 timestamp went backwards"


def test_regions_above_the_limit_are_reported_as_unmeasured(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(measure_outage, "MOST_REGIONS", 8)
    seen: set[bytes] = set()

    def prepare(stub: StubCluster) -> None:
        stub.world.regions = 10

    report, stub = run_measurement(tmp_path, lambda stub: seen.update(stub.world.keys), prepare=prepare)
    assert [one.region_id for one in report.regions] == [*range(2, 10)]
    assert report.left_out == 2
    assert "not measured: 2 of 10 regions" in format_outage_report(report)
    assert report.pace_s > measure_outage.PACE_S, "more regions must not raise the total write rate"
    assert len({key for key in seen if key.endswith(b"/0")}) == 8, "each region has its own key"
    assert stub.world.keys == {}


@pytest.mark.parametrize(
    ("prepare", "why"),
    [
        (lambda stub: setattr(stub.world, "refusal", NOT_LEADER), "unavailable: region 2"),
        (lambda stub: stub.world.leader.update(dict.fromkeys(PDS, "")), "no PD member reports a leader"),
    ],
    ids=["a region that refuses", "no PD leader"],
)
def test_operation_is_skipped_if_cluster_is_already_unavailable(tmp_path: Path, prepare: StubChange, why: str) -> None:
    struck: list[StubCluster] = []
    with pytest.raises(RuntimeRefusal, match=f"tikv0 was not killed.*{why}"):
        run_measurement(tmp_path, struck.append, outage_request(timeout_s=1.0), prepare)
    assert struck == []


def test_interruption_reports_partial_results_and_cleans_up(tmp_path: Path) -> None:
    async def run() -> None:
        async with StubCluster(tmp_path) as stub:
            stub.runtime.at_operation = lambda member: setattr(stub.world, "refusal", NOT_LEADER)
            heard = RecordingListener()
            task = asyncio.create_task(measure_outage.measure(stub.access(heard), outage_request()))

            async def is_reported() -> bool | None:
                return any(entry.text == "unavailable: region 2" for entry in heard.entries) or None

            assert await poll_until(is_reported, Deadline.after(Clock(), TIMEOUT_S))
            task.cancel()
            with pytest.raises(asyncio.CancelledError):
                await task
            assert heard.trouble is not None
            assert heard.trouble.text.startswith("interrupted after tikv0 was killed; observed for ")
            assert any("region 2: last good write " in line for line in heard.trouble.lacks)
            assert stub.world.keys == {}

    asyncio.run(run())


def test_an_interruption_before_the_operation_does_nothing(tmp_path: Path) -> None:
    async def run() -> None:
        async with StubCluster(tmp_path) as stub:
            stub.world.refusal = NOT_LEADER  # keeps the measurement in its warm-up phase
            heard = RecordingListener()
            task = asyncio.create_task(measure_outage.measure(stub.access(heard), outage_request()))

            async def writes() -> bool | None:
                return bool(stub.world.puts) or None

            assert await poll_until(writes, Deadline.after(Clock(), TIMEOUT_S), poll_s=0.001)
            task.cancel()
            with pytest.raises(asyncio.CancelledError):
                await task
            assert heard.trouble is not None
            assert heard.trouble.text == "interrupted before tikv0 was killed: nothing was done"
            assert stub.runtime.operated == []

    asyncio.run(run())


@pytest.mark.parametrize(
    ("wanted", "error", "told"),
    [
        (outage_request(operation=Operation.START), Misuse, "start causes no outage to measure"),
        (outage_request(timeout_s=0), Misuse, "must be above 0"),
        (outage_request("tikv9"), NoSuchMember, "no member 'tikv9'"),
    ],
)
def test_misuse(tmp_path: Path, wanted: OutageRequest, error: type[Exception], told: str) -> None:
    with pytest.raises(error, match=told):
        run_measurement(tmp_path, lambda stub: None, wanted)


NONCE = b"12345678"


@pytest.mark.parametrize(
    ("start", "end", "stem"),
    [
        (b"", b"", PROBE_PREFIX),
        (b"k", b"", PROBE_PREFIX),
        (PROBE_PREFIX, PROBE_PREFIX + b"\xff", PROBE_PREFIX),
        (b"", b"k", b"\x00drillyard/probe/"),
        (b"k", b"l", b"k\x00drillyard/probe/"),
        (PROBE_PREFIX + b"\xff", b"", PROBE_PREFIX + b"\xff\x00drillyard/probe/"),
        (b"k", b"k\x00", None),
    ],
)
def test_keys_lie_in_their_region(start: bytes, end: bytes, stem: bytes | None) -> None:
    keys = choose_writer_keys(start, end, NONCE)
    assert keys == (None if stem is None else (stem + NONCE + b"/0", stem + NONCE + b"/1"))


def test_the_stubs_regions_tile_the_key_space() -> None:
    regions = regions_of(3)
    assert [(one.id, one.start_key, one.end_key) for one in regions] == [
        (2, b"", b"0001"),
        (3, b"0001", b"0002"),
        (4, b"0002", b""),
    ]
