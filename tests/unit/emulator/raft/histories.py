"""Run a Raft simulation and check its client history."""

from __future__ import annotations

from raft_groups import InvariantViolation, RaftResult, RaftScale, simulate

from drillyard.consistency import linearizability


def run(seed: int, scale: RaftScale | None = None) -> RaftResult:
    """Simulate one seed, and raise `InvariantViolation` if the history is not linearizable."""
    outcome = simulate(seed, scale)
    history = [
        linearizability.ClientOperation(
            linearizability.ClientOperationKind.GET if call.kind == "get" else linearizability.ClientOperationKind.PUT,
            call.key,
            call.called_us,
            call.returned_us,
            call.value,
            linearizability.Outcome(call.outcome),
            client=str(call.client),
        )
        for call in outcome.history
    ]
    judgement = linearizability.check(history, steps_per_key=100_000)
    if judgement.verdict is linearizability.HistoryVerdict.NOT_LINEARIZABLE:
        raise InvariantViolation("linearizable history", f"seed {seed}: {judgement.explain()}")
    return outcome
