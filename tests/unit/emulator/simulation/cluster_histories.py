"""Run a cluster simulation and check its client history."""

from __future__ import annotations

from drillyard.consistency import linearizability
from drillyard.emulator.simulation.clusters import (
    ClientCall,
    InvariantViolation,
    SimulationResult,
    SimulationScale,
    simulate,
)

STEPS_PER_KEY = 100_000


def operation_of(call: ClientCall) -> linearizability.ClientOperation:
    return linearizability.ClientOperation(
        linearizability.ClientOperationKind("compare-and-swap" if call.kind == "swap" else call.kind),
        call.key,
        call.called_us,
        call.returned_us,
        call.value,
        linearizability.Outcome(call.outcome),
        call.expected,
        call.swapped,
        call.previous,
        str(call.client),
    )


def run(seed: int, scale: SimulationScale | None = None) -> SimulationResult:
    """Simulate one seed, and raise `InvariantViolation` if the history is not linearizable."""
    outcome = simulate(seed, scale)
    judgement = linearizability.check(map(operation_of, outcome.history), steps_per_key=STEPS_PER_KEY)
    if judgement.verdict is linearizability.HistoryVerdict.NOT_LINEARIZABLE:
        raise InvariantViolation("linearizable history", f"seed {seed}: {judgement.explain()}")
    return outcome
