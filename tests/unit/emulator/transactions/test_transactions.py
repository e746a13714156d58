"""Run the transaction simulation on several seeds, and verify that it detects planted bugs."""

from __future__ import annotations

import pytest

from drillyard.clients import tikv
from drillyard.emulator.simulation.world import InvariantViolation
from transactions.planted import PLANTED, Planted
from transactions.raw_world import RawWorld
from transactions.world import BankWorld, Scale


@pytest.mark.parametrize("seed", range(8))
def test_transactions_hold(seed: int) -> None:
    BankWorld(seed).run()


@pytest.mark.parametrize("seed", range(4))
def test_transactions_hold_with_locks_in_memory(seed: int) -> None:
    BankWorld(seed, Scale(accounts=8, rust=0)).run()


def test_a_seed_repeats_its_run() -> None:
    worlds = [BankWorld(3), BankWorld(3)]
    for bank in worlds:
        bank.run()
    assert worlds[0].world.trace_hash == worlds[1].world.trace_hash
    assert worlds[0].world.processed_event_count == worlds[1].world.processed_event_count


def test_seeds_cover_all_operations() -> None:
    counts: dict[str, int] = {}
    for seed in range(20, 23):
        bank = BankWorld(seed, Scale(accounts=8))
        bank.run()
        counts = {what: counts.get(what, 0) + bank.counts.get(what, 0) for what in {*counts, *bank.counts}}
    wanted = {
        "committed",
        "committed asynchronously",
        "committed one phase",
        "failed",
        "looked",
        "looked at the newest",
    }
    assert {what for what in wanted if counts.get(what, 0) >= 5} == wanted


@pytest.mark.parametrize("bug", PLANTED, ids=lambda bug: bug.name)
def test_planted_bug_is_detected(bug: Planted) -> None:
    caught: InvariantViolation | None = None
    with pytest.MonkeyPatch.context() as monkeypatch:
        bug.patch(monkeypatch)
        for seed in (bug.seed, *range(bug.seeds)):
            try:
                BankWorld(seed, bug.scale).run()
            except InvariantViolation as violation:
                caught = violation
                break
    assert caught is not None, f"{bug.name} was not caught by {bug.seeds} seeds"
    BankWorld(seed, bug.scale).run()  # without the bug, the seed that caught it passes


def test_raw_client_classifies_ambiguous_writes(monkeypatch: pytest.MonkeyPatch) -> None:
    RawWorld(0, fault_phase_s=3).run()
    monkeypatch.setattr(tikv, "_AMBIGUOUS_ERRORS", ("stale_command",))
    with pytest.raises(InvariantViolation, match="not linearizable"):
        _run_raw(range(20))


def _run_raw(seeds: range) -> None:
    for seed in seeds:
        RawWorld(seed, fault_phase_s=3).run()
