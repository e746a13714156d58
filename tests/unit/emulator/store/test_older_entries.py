"""Test that log entries from an earlier release are applied with that release's rules, so that replicas agree."""

from __future__ import annotations

from typing import Any

import pytest
from txn_bench import apply_transaction

from drillyard.emulator.store.mvcc import iter_versions
from drillyard.emulator.store.state import MemoryState
from drillyard.emulator.store.transactions import Kind, build_txn_command
from drillyard.wire import keys, kvrpcpb


def records_after(*commands: tuple[Kind, Any], is_old: bool) -> list[int]:
    """Apply the commands, and return the start timestamps of the write records on key `k`."""
    state = MemoryState()
    for kind, request in commands:
        record = build_txn_command(kind, request, read_ts=1).record
        if is_old:
            record.ClearField("rules")
        apply_transaction(record, state, lambda key, value: None)
    return [version.write.start_ts for version in iter_versions(state, keys.encode(b"k"))]


@pytest.mark.parametrize(("is_old", "records"), [(True, [20, 10]), (False, [20])])
def test_a_check_of_secondaries_after_a_rollback(is_old: bool, records: list[int]) -> None:
    rollback = kvrpcpb.BatchRollbackRequest(start_version=10, keys=[b"k"])
    check = kvrpcpb.CheckSecondaryLocksRequest(start_version=20, keys=[b"k"])
    assert records_after((Kind.BATCH_ROLLBACK, rollback), (Kind.CHECK_SECONDARY_LOCKS, check), is_old=is_old) == records


@pytest.mark.parametrize(("is_old", "records"), [(True, []), (False, [10])])
def test_one_phase_after_an_asynchronous_prewrite(is_old: bool, records: list[int]) -> None:
    mutations = [kvrpcpb.Mutation(key=b"a"), kvrpcpb.Mutation(key=b"k")]
    first = kvrpcpb.PrewriteRequest(start_version=10, mutations=mutations[:1], use_async_commit=True)
    second = kvrpcpb.PrewriteRequest(start_version=10, mutations=mutations, try_one_pc=True)
    assert records_after((Kind.PREWRITE, first), (Kind.PREWRITE, second), is_old=is_old) == records
