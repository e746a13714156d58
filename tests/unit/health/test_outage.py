"""Tests for computing outages, lost writes and PD's reaction from a history of client attempts."""

from __future__ import annotations

from dataclasses import replace

import pytest

from drillyard.health import outage
from drillyard.health.outage import Disruption, Outage, WatchedChanges
from drillyard.model.observation import Attempt, AttemptKind, AttemptResult, PdChange, PdChangeKind
from drillyard.model.topology import Role

ASKED, DONE, STEP = 100.0, 100.05, 0.01
DISRUPTION = Disruption("tikv1", Role.TIKV, ASKED, DONE)


class History:
    """Builds a sequence of client attempts. `at` is the start time of the next attempt."""

    def __init__(self, at: float = 99.9, member: str = "tikv1") -> None:
        self.at = at
        self.member = member
        self.attempts: list[Attempt] = []
        self.number = 0

    def add(self, act: AttemptKind, result: AttemptResult, number: int, took_s: float = STEP / 2) -> History:
        self.attempts.append(Attempt(act, self.at, self.at + took_s, result, number, self.member))
        self.at += max(took_s, STEP)
        return self

    def writes(self, count: int = 1, result: AttemptResult = AttemptResult.OK, took_s: float = STEP / 2) -> History:
        for _ in range(count):
            self.number += 1
            self.add(AttemptKind.WRITE, result, self.number, took_s)
        return self

    def until(self, at: float) -> History:
        while self.at < at:
            self.writes()
        return self

    def knocks(self) -> History:
        return self.add(AttemptKind.KNOCK, AttemptResult.OK, 0)

    def reads(self, number: int) -> History:
        return self.add(AttemptKind.READ, AttemptResult.OK, number)

    def reads_back(self, by: int) -> History:
        """Add a read that returns the value from `by` writes ago."""
        return self.reads(self.number - by)

    def rest(self, seconds: float) -> History:
        self.at += seconds
        return self

    def moves(self, member: str) -> History:
        self.member = member
        return self

    def compute_outage(self, *changes: PdChange, strike: Disruption = DISRUPTION) -> Outage:
        return outage.compute_region_outage(2, self.attempts, WatchedChanges(strike, changes, self.at))


def healthy_writes() -> History:
    """Return ten successful writes. The last is acknowledged at 99.995 s, just before the disruption."""
    return History().writes(10)


def lost_leader(seconds: float = 1.0) -> History:
    """Return a history in which a write is interrupted and a new leader takes over after `seconds`, with no loss."""
    history = healthy_writes().writes(1, AttemptResult.UNKNOWN).rest(seconds - STEP).moves("tikv0").knocks()
    return history.reads(10)


def test_leader_failover() -> None:
    one = lost_leader().until(102.5).compute_outage()
    assert one.gap is not None
    assert one.gap.begins == pytest.approx(99.995)
    assert one.gap.ends == pytest.approx(101.005)
    assert one.gap.length_s == pytest.approx(1.01)
    assert one.gap.failures == 1
    assert (one.further, one.lost, one.is_served, one.is_good) == ((), 0, True, True)
    assert one.moved == outage.LeaderMove(one.gap.ends or 0.0, "tikv1", "tikv0"), (
        "without data from PD, the move is inferred from the acknowledging store"
    )


QUIET: list[tuple[str, History, float]] = [
    ("nothing happens at all", healthy_writes().until(102), STEP),
    ("slow, but every write is answered", healthy_writes().writes(1, took_s=0.4).until(102), 0.405),
    ("a failure before the disruption", History().writes(3).writes(1, AttemptResult.FAILED).writes(6).until(102), STEP),
]


@pytest.mark.parametrize(("history", "longest_s"), [case[1:] for case in QUIET], ids=[case[0] for case in QUIET])
def test_no_outage(history: History, longest_s: float) -> None:
    one = history.reads(history.number).compute_outage()
    assert (one.gap, one.further, one.moved, one.is_good) == (None, (), None, True)
    assert one.longest_s == pytest.approx(longest_s)


INTERRUPTED: list[tuple[str, History, float, int]] = [
    ("refused for a moment", healthy_writes().writes(2, AttemptResult.FAILED).until(102), 0.03, 0),
    (
        "a rejection that began before the disruption",
        History().writes(9).writes(1, AttemptResult.FAILED, took_s=0.2).until(102),
        0.21,
        0,
    ),
    (
        "the longest of three",
        lost_leader().writes(3).writes(9, AttemptResult.FAILED).writes(2).writes(2, AttemptResult.FAILED),
        1.01,
        2,
    ),
    (
        "the second is longer",
        healthy_writes().writes(1, AttemptResult.FAILED).writes(1).rest(1).writes(1, AttemptResult.FAILED),
        1.02,
        1,
    ),
    ("a later interruption", healthy_writes().until(101).writes(5, AttemptResult.UNKNOWN).until(103), 0.06, 0),
]


@pytest.mark.parametrize(
    ("history", "length_s", "further"), [case[1:] for case in INTERRUPTED], ids=[case[0] for case in INTERRUPTED]
)
def test_interruptions(history: History, length_s: float, further: int) -> None:
    history.until(history.at + 1.5)
    one = history.compute_outage()
    assert one.gap is not None
    assert one.gap.length_s == pytest.approx(length_s)
    assert len(one.further) == further
    assert one.is_served


def test_write_abandoned_after_failover_is_one_interruption() -> None:
    history = healthy_writes()
    history.attempts.append(Attempt(AttemptKind.KNOCK, 101.0, 101.01, AttemptResult.OK, 0, "tikv0"))
    history.attempts.append(Attempt(AttemptKind.WRITE, history.at, 101.02, AttemptResult.UNKNOWN, 11, "tikv1"))
    history.at = 101.03
    one = history.moves("tikv0").reads(10).until(103).compute_outage()
    assert one.gap is not None
    assert one.gap.length_s == pytest.approx(1.015)
    assert one.further == ()


def test_service_never_recovers() -> None:
    history = healthy_writes()
    for _ in range(60):
        history.writes(1, AttemptResult.UNKNOWN, took_s=1.0)
    one = history.compute_outage()
    assert one.gap is not None
    assert (one.gap.ends, one.gap.failures) == (None, 60)
    assert one.gap.length_s == pytest.approx(60.005)
    assert (one.is_served, one.is_good, one.lost, one.moved) == (False, False, None, None)


def test_idle_time_at_end_is_not_a_gap() -> None:
    one = lost_leader().until(102.5).rest(30).compute_outage()
    assert one.gap is not None
    assert one.gap.ends is not None
    assert one.is_served
    assert one.longest_s == pytest.approx(1.01), "idle time without requests is not a gap"


def test_attempts_after_measurement_only_affect_loss_count() -> None:
    history = lost_leader().until(102.5)
    until = history.at
    history.reads(7).add(AttemptKind.READ, AttemptResult.UNKNOWN, 0)
    one = outage.compute_region_outage(2, history.attempts, WatchedChanges(DISRUPTION, (), until - STEP / 2))
    assert one.is_served
    assert one.lost == history.number - 7 - 1, "all writes after 7 are lost, except the unacknowledged write"


STEADY: list[tuple[str, History, bool]] = [
    ("long enough", lost_leader().until(102.2), True),
    ("not long enough", lost_leader().until(101.5), False),
    ("too few", lost_leader().rest(0.5).writes(1).rest(0.5).writes(1), False),
    ("the last one failed", lost_leader().until(103).writes(1, AttemptResult.FAILED), False),
    ("a recent failure", lost_leader().until(103).writes(1, AttemptResult.FAILED).writes(50), False),
    ("all writes precede the end of the operation", History(at=90).until(100.04), False),
    ("reads count too", lost_leader().until(102.2).reads(1), True),
]


@pytest.mark.parametrize(("history", "is_steady"), [case[1:] for case in STEADY], ids=[case[0] for case in STEADY])
def test_steady(history: History, is_steady: bool) -> None:
    assert outage.is_steady(history.attempts, DONE) is is_steady


def test_write_in_flight_at_end_does_not_affect_recovery() -> None:
    history = lost_leader().until(102.5)
    watch = WatchedChanges(DISRUPTION, (), history.at + STEP)
    one = outage.compute_region_outage(2, history.writes(1, AttemptResult.UNKNOWN, took_s=1.0).attempts, watch)
    assert (one.is_served, one.further) == (True, ())


def test_brief_recovery_does_not_count() -> None:
    one = lost_leader().writes(4).compute_outage()
    assert one.gap is not None
    assert one.gap.ends is not None
    assert (one.is_steady, one.is_served) == (False, False)


def failover_then_read(number: int | None) -> History:
    """Return ten successful writes, one interrupted write, and a read that returns `number` (unless it is None)."""
    history = healthy_writes().writes(1, AttemptResult.UNKNOWN).rest(1).moves("tikv0")
    return history if number is None else history.reads(number)


def with_unknown_write() -> History:
    """Return ten writes, of which only the sixth has an unknown outcome."""
    return History().writes(5).writes(1, AttemptResult.UNKNOWN).writes(4)


def with_rejected_write() -> History:
    """Return ten writes, of which only the sixth was rejected."""
    return History().writes(5).writes(1, AttemptResult.FAILED).writes(4)


LOST: list[tuple[str, History, int | None]] = [
    ("no loss", failover_then_read(10), 0),
    ("the unacknowledged write took effect", failover_then_read(11), 0),
    ("the last is gone", failover_then_read(9), 1),
    ("three are gone", failover_then_read(7), 3),
    ("the key is gone", failover_then_read(0), 10),
    ("nothing was read", failover_then_read(None), None),
    ("later writes hide the loss", failover_then_read(9).until(103).reads_back(0), 1),
    ("the same loss is counted once", failover_then_read(8).reads(8), 2),
    ("an older write without an answer took effect late", with_unknown_write().rest(1).reads(6), 0),
    ("a rejected write cannot explain the value", with_rejected_write().rest(1).reads(6), 4),
    ("lost at the end", lost_leader().until(102).reads_back(3), 3),
    ("a read before the operation", History(at=99).writes(5).reads(3).until(ASKED).rest(1), None),
]


@pytest.mark.parametrize(("history", "lost"), [case[1:] for case in LOST], ids=[case[0] for case in LOST])
def test_acknowledged_writes_that_are_lost(history: History, lost: int | None) -> None:
    one = history.compute_outage()
    assert one.lost == lost
    assert not (lost and one.is_good)


def test_a_write_that_is_acknowledged_during_the_read_may_be_missed_by_it() -> None:
    history = healthy_writes()
    history.attempts.append(Attempt(AttemptKind.WRITE, history.at, history.at + 0.5, AttemptResult.OK, 11, "tikv1"))
    history.attempts.append(
        Attempt(AttemptKind.READ, history.at + 0.4, history.at + 0.6, AttemptResult.OK, 10, "tikv1")
    )
    assert history.compute_outage().lost == 0


def pd_change(word: PdChangeKind, subject: str, was: str, became: str, at: float = 101.0) -> PdChange:
    return PdChange(at, word, subject, was, became)


LEADER = pd_change(PdChangeKind.REGION_LEADER, "2", "tikv1", "tikv0")
STORE = pd_change(PdChangeKind.STORE_STATE, "tikv1", "Up", "Disconnected", at=120.0)
PD = pd_change(PdChangeKind.PD_LEADER, "", "pd0", "pd2")
NOTICES: list[tuple[str, tuple[PdChange, ...], Disruption, PdChange | None]] = [
    ("no changes", (), DISRUPTION, None),
    ("the region's leader", (LEADER, STORE), DISRUPTION, LEADER),
    ("a store without leaders", (STORE,), DISRUPTION, STORE),
    ("before the operation", (replace(LEADER, at=99.0), STORE), DISRUPTION, STORE),
    ("another region's leader", (replace(LEADER, subject="3"),), DISRUPTION, None),
    ("a leader that went from another store", (replace(LEADER, before="tikv2"),), DISRUPTION, None),
    ("another store", (replace(STORE, subject="tikv2"),), DISRUPTION, None),
    ("a store that comes up", (replace(STORE, before="Disconnected", after="Up"),), DISRUPTION, None),
    ("an unrelated PD leader change", (PD,), DISRUPTION, None),
    ("PD's leader", (PD,), replace(DISRUPTION, member="pd0", role=Role.PD), PD),
]


@pytest.mark.parametrize(
    ("changes", "strike", "noticed"), [case[1:] for case in NOTICES], ids=[case[0] for case in NOTICES]
)
def test_relevant_pd_change_is_selected(
    changes: tuple[PdChange, ...], strike: Disruption, noticed: PdChange | None
) -> None:
    assert lost_leader().until(102.5).compute_outage(*changes, strike=strike).noticed == noticed


def test_leader_move_is_taken_from_pd() -> None:
    back = pd_change(PdChangeKind.REGION_LEADER, "2", "tikv0", "tikv1", at=102.0)
    assert lost_leader().until(103).compute_outage(LEADER, back).moved == outage.LeaderMove(101.0, "tikv1", "tikv0")
    assert healthy_writes().until(103).compute_outage(LEADER).moved == outage.LeaderMove(101.0, "tikv1", "tikv0"), (
        "the move must be reported even without an outage"
    )


def timestamps(*numbers: int) -> History:
    history = History(member="pd0")
    for number in numbers:
        history.add(AttemptKind.TIMESTAMP, AttemptResult.OK, number)
    return history


def compute_outage(history: History) -> Outage:
    strike = Disruption("pd0", Role.PD, ASKED, DONE)
    return outage.compute_timestamp_outage(history.attempts, WatchedChanges(strike, (PD,), history.at))


def test_timestamp_outage_during_pd_failover() -> None:
    history = timestamps(*range(1, 11)).add(AttemptKind.TIMESTAMP, AttemptResult.UNKNOWN, 0).rest(1).moves("pd2")
    for number in range(20, 200):
        history.add(AttemptKind.TIMESTAMP, AttemptResult.OK, number)
    one = compute_outage(history)
    assert one.gap is not None
    assert one.gap.length_s == pytest.approx(1.02)
    assert (one.region_id, one.noticed, one.lost, one.is_good) == (0, PD, 0, True)
    assert one.moved == outage.LeaderMove(one.gap.ends or 0.0, "pd0", "pd2")


@pytest.mark.parametrize(
    ("numbers", "fallen"), [((1, 2, 3), 0), ((1, 3, 2), 1), ((1, 2, 2), 1), ((5, 1, 2, 6), 2)], ids=str
)
def test_decreasing_timestamps_are_counted(numbers: tuple[int, ...], fallen: int) -> None:
    assert compute_outage(timestamps(*numbers)).lost == fallen


def test_successful_write_before_disruption_is_required() -> None:
    for history in (History(), History(at=101).writes(3), History().writes(3, AttemptResult.FAILED)):
        with pytest.raises(ValueError, match="nothing was acknowledged before"):
            history.compute_outage()


def test_interruptions_without_an_operation() -> None:
    history = History().writes(3).writes(1, AttemptResult.FAILED).rest(1.0).knocks().writes(3)
    (gap,) = outage.interruptions(history.attempts, history.at)
    assert gap.length_s == pytest.approx(1.0, abs=0.1)
    history.writes(1, AttemptResult.UNKNOWN)
    assert [one.ends is None for one in outage.interruptions(history.attempts, history.at + 1)] == [False, True]
    assert outage.interruptions(History().writes(2, AttemptResult.FAILED).attempts, 200.0) == ()
