"""Test that repeated failed elections do not flood the log, and that elections with a result are still logged."""

from __future__ import annotations

from pathlib import Path

from drillyard.emulator.host.election_log_limiter import (
    EVENTS_PER_TERM,
    PERIOD_S,
    REPEATS_PER_PERIOD,
    ElectionLogLimiter,
)
from drillyard.emulator.host.logs import open_log
from drillyard.emulator.raft.events import ElectionEvent, ElectionStep
from drillyard.emulator.raft.types import RaftRole


def test_only_repeats_within_a_term_are_left_out(tmp_path: Path) -> None:
    log, now = open_log(tmp_path / "log"), 0.0
    limit = ElectionLogLimiter(log, lambda: now)

    def admitted(term: int, step: ElectionStep = ElectionStep.STARTED) -> int:
        event = ElectionEvent(step, None, 1, RaftRole.FOLLOWER, term, 0, 5, 5, frozenset(), (), 0)
        return sum(limit.should_log(region_id, event) for region_id in range(1000))

    assert [admitted(6) for _ in range(EVENTS_PER_TERM + 2)] == [1000] * EVENTS_PER_TERM + [REPEATS_PER_PERIOD, 0]
    now += PERIOD_S
    assert admitted(6) == REPEATS_PER_PERIOD
    assert admitted(6, ElectionStep.QUORUM_LOST) == admitted(7) == 1000
    log.close()
    assert f"[count={2000 - REPEATS_PER_PERIOD}]" in (tmp_path / "log").read_text()
