"""Measuring an operation over sockets, on stubs that lose, refuse and hang as they are told."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from pathlib import Path

import pytest
from stub_cluster import PDS, Heard, StubCluster, regions_of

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

Strike = Callable[[StubCluster], None]
NOT_LEADER = errorpb.Error(message="peer is not leader", not_leader=errorpb.NotLeader(region_id=2))
PATIENCE_S = 60.0
AWAY_S = 0.3


def order(member: str = "tikv0", operation: Operation = Operation.KILL, timeout_s: float = PATIENCE_S) -> OutageRequest:
    return OutageRequest("stub", operation, member, timeout_s)


def measured(
    directory: Path, strike: Strike, wanted: OutageRequest | None = None, prepare: Strike = lambda stub: None
) -> tuple[OutageReport, StubCluster]:
    """One measurement of a stub cluster; `strike` is what the operation does to it."""

    async def run() -> tuple[OutageReport, StubCluster]:
        async with StubCluster(directory) as stub:
            prepare(stub)
            stub.runtime.at_operation = lambda member: strike(stub)
            return await measure_outage.measure(stub.access(), wanted or order()), stub

    return asyncio.run(run())


def refuse_for_a_while(stub: StubCluster) -> None:
    stub.world.refusal = NOT_LEADER
    asyncio.get_running_loop().call_later(AWAY_S, setattr, stub.world, "refusal", None)


def test_an_outage_with_nothing_lost_and_nothing_left_behind(tmp_path: Path) -> None:
    last: list[float] = []  # good write before the refusals, and the moment of their end

    def refuse(stub: StubCluster) -> None:
        refuse_for_a_while(stub)
        last.append(stub.world.written_at)
        asyncio.get_running_loop().call_later(AWAY_S, lambda: last.append(time.time()))

    report, stub = measured(tmp_path, refuse)
    (one,) = report.regions
    assert stub.runtime.operated == [("kill", "tikv0")]
    assert one.gap is not None
    assert last[0] <= one.gap.begins < last[1] <= one.gap.ends, "from the last good write to the next one"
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


def test_acknowledged_writes_that_are_gone_are_counted_though_later_ones_hide_them(tmp_path: Path) -> None:
    def lose_three(stub: StubCluster) -> None:
        refuse_for_a_while(stub)
        key = next(key for key in stub.world.keys if key.endswith(b"/0"))
        stub.world.keys[key] = b"%d" % (int(stub.world.keys[key]) - 3)

    report, _ = measured(tmp_path, lose_three)
    assert [one.lost for one in report.regions] == [3]
    assert report.regions[0].is_served
    assert report.ending is ReportOutcome.WRITES_LOST
    assert report.trouble is not None
    assert report.trouble.text == "3 acknowledged writes were lost"


def test_a_member_that_nobody_misses(tmp_path: Path) -> None:
    report, _ = measured(tmp_path, lambda stub: None, order("tikv2"))
    (one,) = report.regions
    assert (one.gap, one.noticed, one.moved, one.lost, report.ending) == (None, None, None, 0, ReportOutcome.OK)
    assert "region 2: no outage seen: longest gap " in format_outage_report(report)[1]


def test_slow_writes_are_not_reported_as_unavailable(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Progress messages must agree with the final report, which counts only failed requests as an outage."""
    monkeypatch.setattr(outage_clients, "ATTEMPT_S", PATIENCE_S)  # no write times out, even on a busy machine
    stall_s = 5 * outage_clients.LATE_S
    heard, responsive = Heard(), asyncio.Event()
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
            monkeypatch.setattr(stub, "_gate", delay_response)
            stub.runtime.at_operation = stall
            return await measure_outage.measure(stub.access(heard), order("tikv2"))

    report = asyncio.run(run())
    assert report.regions[0].longest_s > outage_clients.LATE_S
    assert "region 2: no outage seen" in format_outage_report(report)[1]
    assert [entry.text for entry in heard.entries if "unavailable" in entry.text] == []


def test_a_stall_after_the_watch_changes_no_result(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    end = OutageClient.end

    def stall_at_the_end(stub: StubCluster) -> None:
        def stall(client: OutageClient[int]) -> None:
            stub.world.hanging.update(("tikv0", "tikv1", "tikv2"))
            asyncio.get_running_loop().call_later(0.05, end, client)
            asyncio.get_running_loop().call_later(3.0, stub.world.hanging.clear)

        monkeypatch.setattr(OutageClient, "end", stall)

    report, stub = measured(tmp_path, stall_at_the_end, order("tikv2"))
    assert [(one.is_served, one.lost) for one in report.regions] == [(True, 0)]
    assert (report.ending, report.keys_left, stub.world.keys) == (ReportOutcome.OK, (), {})


def test_not_served_again_is_a_result(tmp_path: Path) -> None:
    report, stub = measured(tmp_path, lambda stub: setattr(stub.world, "refusal", NOT_LEADER), order(timeout_s=2.0))
    (one,) = report.regions
    assert (one.is_served, one.lost, report.ending) == (False, None, ReportOutcome.NOT_READY)
    assert report.trouble is not None
    assert report.trouble.text == "service did not stabilise within 2 s: region 2"
    assert "still unavailable after " in format_outage_report(report)[1]
    assert stub.world.keys == {}


def test_a_leader_that_hangs_hides_nothing(tmp_path: Path) -> None:
    report, _ = measured(tmp_path, lambda stub: stub.world.hanging.add("tikv0"), order(operation=Operation.PAUSE))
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

    report, _ = measured(tmp_path, move_pd, order("pd0", Operation.PAUSE), many)
    assert report.timestamps is not None
    assert (report.timestamps.lost, report.ending) == (0, ReportOutcome.OK)
    for one in report.outages:
        assert one.noticed is not None
        assert (one.noticed.word, one.noticed.after) == (PdChangeKind.PD_LEADER, "pd1")


def test_timestamps_that_go_back_are_told(tmp_path: Path) -> None:
    def back(stub: StubCluster) -> None:
        stub.world.timestamps = [(400, 1), *((600, number) for number in range(1, 100_000))]

    def many(stub: StubCluster) -> None:
        stub.world.timestamps = [(500, number) for number in range(1, 100_000)]

    report, _ = measured(tmp_path, back, order("pd0"), many)
    assert report.timestamps is not None
    assert (report.timestamps.lost, report.ending) == (1, ReportOutcome.WRITES_LOST)
    assert report.trouble is not None
    assert report.trouble.text == "1 timestamp went backwards"


def test_many_regions_are_measured_in_part_and_that_is_told(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(measure_outage, "MOST_REGIONS", 8)
    seen: set[bytes] = set()

    def prepare(stub: StubCluster) -> None:
        stub.world.regions = 10

    report, stub = measured(tmp_path, lambda stub: seen.update(stub.world.keys), prepare=prepare)
    assert [one.region_id for one in report.regions] == [*range(2, 10)]
    assert report.left_out == 2
    assert "not measured: 2 of 10 regions" in format_outage_report(report)
    assert report.pace_s > measure_outage.PACE_S, "all together write no more often than few"
    assert len({key for key in seen if key.endswith(b"/0")}) == 8, "each has a key of its own"
    assert stub.world.keys == {}


@pytest.mark.parametrize(
    ("prepare", "why"),
    [
        (lambda stub: setattr(stub.world, "refusal", NOT_LEADER), "unavailable: region 2"),
        (lambda stub: stub.world.leader.update(dict.fromkeys(PDS, "")), "no PD member reports a leader"),
    ],
    ids=["a region that refuses", "no PD leader"],
)
def test_nothing_is_done_to_what_is_not_served_before(tmp_path: Path, prepare: Strike, why: str) -> None:
    struck: list[StubCluster] = []
    with pytest.raises(RuntimeRefusal, match=f"tikv0 was not killed.*{why}"):
        measured(tmp_path, struck.append, order(timeout_s=1.0), prepare)
    assert struck == []


def test_an_interruption_tells_what_is_known_and_leaves_nothing_behind(tmp_path: Path) -> None:
    async def run() -> None:
        async with StubCluster(tmp_path) as stub:
            stub.runtime.at_operation = lambda member: setattr(stub.world, "refusal", NOT_LEADER)
            heard = Heard()
            task = asyncio.create_task(measure_outage.measure(stub.access(heard), order()))

            async def is_told() -> bool | None:
                return any(entry.text == "unavailable: region 2" for entry in heard.entries) or None

            assert await poll_until(is_told, Deadline.after(Clock(), PATIENCE_S))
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
            stub.world.refusal = NOT_LEADER  # so that it never gets warm
            heard = Heard()
            task = asyncio.create_task(measure_outage.measure(stub.access(heard), order()))

            async def writes() -> bool | None:
                return bool(stub.world.puts) or None

            assert await poll_until(writes, Deadline.after(Clock(), PATIENCE_S), poll_s=0.001)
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
        (order(operation=Operation.START), Misuse, "start causes no outage to measure"),
        (order(timeout_s=0), Misuse, "must be above 0"),
        (order("tikv9"), NoSuchMember, "no member 'tikv9'"),
    ],
)
def test_misuse(tmp_path: Path, wanted: OutageRequest, error: type[Exception], told: str) -> None:
    with pytest.raises(error, match=told):
        measured(tmp_path, lambda stub: None, wanted)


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
