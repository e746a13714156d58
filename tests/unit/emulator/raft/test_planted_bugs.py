"""The simulation must detect each planted bug, with a seed that passes on the unpatched core."""

from __future__ import annotations

import pytest
from histories import run
from planted import PLANTED, Planted
from raft_groups import InvariantViolation


@pytest.mark.parametrize("bug", PLANTED, ids=lambda bug: bug.name)
def test_planted_bug_is_detected(bug: Planted) -> None:
    caught: InvariantViolation | None = None
    with pytest.MonkeyPatch.context() as monkeypatch:
        bug.patch(monkeypatch)
        for seed in range(bug.seeds):
            try:
                run(seed, bug.scale)
            except InvariantViolation as violation:
                caught = violation
                break
    assert caught is not None, f"{bug.name} was not caught by {bug.seeds} seeds"
    assert caught.invariant in bug.expected, str(caught)
    run(seed, bug.scale)  # without the bug, the seed that caught it passes
