"""Computes outages from a client's request history and the changes that PD reported during the same period.

An outage client repeatedly requests one service: either writes to one key in a region, or timestamps. Definitions:

- A *gap* is the time between two consecutive acknowledged writes or timestamps. A gap is an *interruption* if an
  attempt that began during it failed or got no response. Otherwise the service was merely slow.
- The *outage* caused by a disruption is the longest interruption that had not ended when the disruption was
  requested. Other interruptions are reported separately. An outage is measured between acknowledgements, so it can
  overstate the true downtime by one request interval at each end.
- PD has *noticed* the disruption once it reports that the member is no longer the region's leader, no longer Up, or
  no longer the PD leader.
- The client writes increasing numbers to its own key. An acknowledged write is *lost* if a later read returns an
  older acknowledged number or nothing. Reading an older write whose outcome was unknown does not indicate a loss,
  because that write may have been applied late. After an interruption the client reads the key first, since a new
  write would hide a loss. A timestamp counts as lost if it is not greater than all earlier timestamps.
- The service is *steady* once the last `STEADY_ATTEMPTS` or more attempts have succeeded, span at least `STEADY_S`,
  and all began after the disruption. Failing to become steady in time is reported as a result, not raised as an
  error.

All times must come from the same clock, and attempts must be sorted by end time.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from itertools import pairwise

from drillyard.model.observation import Attempt, AttemptKind, AttemptResult, PdChange, PdChangeKind
from drillyard.model.topology import Role

STEADY_ATTEMPTS = 10
STEADY_S = 1.0
UP = "Up"


@dataclass(frozen=True, slots=True)
class Disruption:
    """The operation being measured, such as a kill: its target member, and when it was requested and completed."""

    member: str
    role: Role
    asked_at: float
    done_at: float


@dataclass(frozen=True, slots=True)
class WatchedChanges:
    """A disruption, the changes that PD reported, and the time at which the measurement ended."""

    strike: Disruption
    changes: tuple[PdChange, ...]
    until: float


@dataclass(frozen=True, slots=True)
class ServiceGap:
    """The interval between two acknowledged requests. `ends` is None if the measurement ended during the gap."""

    begins: float
    ends: float | None
    length_s: float
    failures: int  # attempts that began during the gap and failed or got no response
    left: str  # the member that served requests before the gap; `came` is the member that served them afterwards
    came: str


@dataclass(frozen=True, slots=True)
class LeaderMove:
    """A change of leader."""

    at: float
    before: str
    after: str


@dataclass(frozen=True, slots=True)
class Outage:
    """The effect of a disruption, such as a kill, on one region's writes or on PD's timestamps (`region_id` 0)."""

    region_id: int
    gap: ServiceGap | None  # the longest interruption, or None if there was none
    further: tuple[ServiceGap, ...]  # the other interruptions
    longest_s: float  # length of the longest gap, including gaps without failures
    noticed: PdChange | None  # None if PD did not notice the disruption during the measurement
    moved: LeaderMove | None
    lost: int | None  # lost writes or non-increasing timestamps; None if the key could not be read back
    is_steady: bool

    @property
    def is_served(self) -> bool:
        return self.is_steady and (self.gap is None or self.gap.ends is not None)

    @property
    def is_good(self) -> bool:
        """True if the service has recovered and no loss was detected."""
        return self.is_served and not self.lost


def compute_region_outage(region_id: int, history: Sequence[Attempt], watch: WatchedChanges) -> Outage:
    """Compute a region's write outage. At least one write must have been acknowledged before the disruption."""
    outage = _compute_outage(region_id, history, watch, _count_lost_writes(history, watch.strike.asked_at))
    return replace(outage, moved=_leader_move_from_pd(region_id, watch) or outage.moved)


def compute_timestamp_outage(history: Sequence[Attempt], watch: WatchedChanges) -> Outage:
    return _compute_outage(0, history, watch, _count_timestamp_regressions(history))


def _compute_outage(region_id: int, history: Sequence[Attempt], watch: WatchedChanges, lost: int | None) -> Outage:
    """Compute the parts of an `Outage` that are common to writes and timestamps.

    The caller supplies `lost`, because counting lost writes also needs the reads made after the measurement. The
    caller also adds the leader changes that PD reported.
    """
    watched = [attempt for attempt in history if attempt.ended <= watch.until]
    # Ignore attempts that were still in flight when the measurement ended, unless the service was still unstable.
    if not is_steady(watched, watch.strike.done_at):
        watched = [attempt for attempt in history if attempt.began <= watch.until]
    gaps = _find_gaps(watched, watch.strike.asked_at, watch.until)
    outage, further = _split_longest_interruption(gaps)
    return Outage(
        region_id=region_id,
        gap=outage,
        further=further,
        longest_s=max(gap.length_s for gap in gaps),
        noticed=find_first_pd_reaction(region_id, watch.strike, watch.changes),
        moved=_leader_move_from_gap(outage),
        lost=lost,
        is_steady=is_steady(watched, watch.strike.done_at),
    )


def is_steady(history: Sequence[Attempt], since: float) -> bool:
    """True if the service has recovered and stayed available.

    The history must end with at least `STEADY_ATTEMPTS` consecutive successes that span at least `STEADY_S`. Attempts
    that began before `since` do not count.
    """
    good: list[Attempt] = []
    for attempt in reversed(history):
        if attempt.result is not AttemptResult.OK or attempt.began < since:
            break
        good.append(attempt)
        if len(good) >= STEADY_ATTEMPTS and good[0].ended - attempt.began >= STEADY_S:
            return True
    return False


def find_first_pd_reaction(region_id: int, strike: Disruption, changes: Iterable[PdChange]) -> PdChange | None:
    """Return the first change that shows PD has noticed the disruption.

    If `region_id` is 0, changes of region leader are ignored.
    """
    for change in changes:
        if change.at > strike.asked_at and _reflects_disruption(change, region_id, strike):
            return change
    return None


def _reflects_disruption(change: PdChange, region_id: int, strike: Disruption) -> bool:
    match change.word:
        case PdChangeKind.REGION_LEADER:
            return change.subject == str(region_id) and change.before == strike.member
        case PdChangeKind.STORE_STATE:
            return change.subject == strike.member and change.before == UP
        case PdChangeKind.PD_LEADER:
            return change.before == strike.member


# ---- Gaps ----


def interruptions(history: Sequence[Attempt], until: float) -> tuple[ServiceGap, ...]:
    """Return the interruptions between the first acknowledged request and `until`."""
    first = next((attempt for attempt in history if is_acknowledged(attempt)), None)
    return tuple(gap for gap in _find_gaps(history, first.ended, until) if gap.failures) if first is not None else ()


def is_acknowledged(attempt: Attempt) -> bool:
    """True if the attempt is a successful write or timestamp request."""
    return attempt.act is not AttemptKind.READ and attempt.result is AttemptResult.OK


def _find_gaps(history: Sequence[Attempt], asked_at: float, watched_until: float) -> list[ServiceGap]:
    """Return the gaps between acknowledged requests, omitting gaps that had ended by the time `asked_at`.

    If the last gap has not ended, its length is measured up to `watched_until`.
    """
    good = [attempt for attempt in history if is_acknowledged(attempt)]
    if not good or good[0].ended > asked_at:
        raise ValueError("nothing was acknowledged before the operation, so there is no outage to measure")
    bad = [attempt for attempt in history if attempt.result is not AttemptResult.OK and attempt.ended > asked_at]
    begins = sorted(attempt.began for attempt in bad)
    gaps = []
    for before, after in pairwise([*good, None]):
        assert before is not None
        until = after.ended if after is not None else max(watched_until, before.ended, asked_at)
        if until < asked_at:
            continue
        failures = bisect_left(begins, until) - bisect_left(begins, before.ended)
        came = after.member if after is not None else ""
        closed_at = after.ended if after is not None else None
        gaps.append(ServiceGap(before.ended, closed_at, until - before.ended, failures, before.member, came))
    if gaps[-1].ends is None and not gaps[-1].failures and len(gaps) > 1:
        gaps.pop()  # not an interruption: the measurement simply ended between two requests
    return gaps


def _split_longest_interruption(gaps: Iterable[ServiceGap]) -> tuple[ServiceGap | None, tuple[ServiceGap, ...]]:
    """Return the longest interruption and a tuple of the remaining ones."""
    interruptions = [gap for gap in gaps if gap.failures]
    if not interruptions:
        return None, ()
    longest = max(interruptions, key=lambda gap: gap.length_s)
    return longest, tuple(gap for gap in interruptions if gap is not longest)


def _leader_move_from_pd(region_id: int, watch: WatchedChanges) -> LeaderMove | None:
    """Return the first leader change that PD reported for the region after the disruption."""
    for change in watch.changes:
        is_of_region = change.word is PdChangeKind.REGION_LEADER and change.subject == str(region_id)
        if is_of_region and change.at > watch.strike.asked_at:
            return LeaderMove(change.at, change.before, change.after)
    return None


def _leader_move_from_gap(outage: ServiceGap | None) -> LeaderMove | None:
    """Infer a leader change from the members that served the requests before and after the outage."""
    if outage is None or outage.ends is None or outage.left == outage.came:
        return None
    return LeaderMove(outage.ends, outage.left, outage.came)


# ---- Lost writes and timestamp regressions ----


def _count_lost_writes(history: Sequence[Attempt], asked_at: float) -> int | None:
    """Count the acknowledged writes that were lost.

    Only reads made after the time `asked_at` are used as evidence. Return None if there were no such reads.
    """
    writes = [attempt for attempt in history if attempt.act is AttemptKind.WRITE]
    good = [write for write in writes if write.result is AttemptResult.OK]
    numbers, ends = [write.number for write in good], [write.ended for write in good]
    unanswered = {write.number for write in writes if write.result is AttemptResult.UNKNOWN}
    reads = [
        read
        for read in history
        if read.act is AttemptKind.READ and read.result is AttemptResult.OK and read.began > asked_at
    ]
    lost: set[int] = set()
    for read in reads:
        if read.number not in unanswered:
            acknowledged = bisect_right(ends, read.began)
            lost.update(numbers[bisect_right(numbers, read.number) : acknowledged])
    return len(lost) if reads else None


def _count_timestamp_regressions(history: Iterable[Attempt]) -> int:
    """Count the timestamps that failed to increase.

    Each timestamp must be greater than all the timestamps that had been issued when its request was sent.
    """
    granted = [
        attempt for attempt in history if attempt.act is AttemptKind.TIMESTAMP and attempt.result is AttemptResult.OK
    ]
    ends = [attempt.ended for attempt in granted]
    highest, so_far = [0], 0
    for attempt in granted:
        so_far = max(so_far, attempt.number)
        highest.append(so_far)
    return sum(1 for attempt in granted if attempt.number <= highest[bisect_right(ends, attempt.began)])
