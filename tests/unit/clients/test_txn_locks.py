"""Test that locks are resolved per transaction."""

import asyncio

import pytest

from drillyard.clients.timestamps import LOGICAL_BITS
from drillyard.clients.txn_locks import PAUSE_S, LockResolution, LockResolver
from drillyard.wire import kvrpcpb

NOW = 1000 << LOGICAL_BITS
COMMITTED, ROLLED_BACK, RUNNING, PUSHED = 10, 20, 30, 40  # start timestamps
COMMIT_TS = 15
STATUSES = {
    COMMITTED: kvrpcpb.CheckTxnStatusResponse(commit_version=COMMIT_TS),
    ROLLED_BACK: kvrpcpb.CheckTxnStatusResponse(),
    RUNNING: kvrpcpb.CheckTxnStatusResponse(lock_ttl=3000),
    PUSHED: kvrpcpb.CheckTxnStatusResponse(lock_ttl=3000, action=kvrpcpb.Action.MinCommitTSPushed),
}


class StubCluster:
    """Stands in for the request sender and the timestamp client, and records the requests."""

    def __init__(self):
        self.checks, self.resolved, self.unlocked = [], [], []

    async def get(self, until):
        return NOW

    async def send(self, key, command, request, until, effect):
        if command == "check_txn_status":
            self.checks.append(request)
            return STATUSES[request.lock_ts]
        self.unlocked.append((request.for_update_ts, list(request.keys)))
        return kvrpcpb.PessimisticRollbackResponse()

    async def send_per_region(self, keys, command, request_for, until, effect):
        request = request_for(keys)
        self.resolved.append((request.start_version, request.commit_version, list(request.keys)))
        return [kvrpcpb.ResolveLockResponse()]


def lock(key, start_ts, **fields):
    return kvrpcpb.LockInfo(key=key, lock_version=start_ts, **{"primary_lock": b"p", "lock_ttl": 3000, **fields})


def resolve(*locks):
    cluster = StubCluster()
    return cluster, asyncio.run(LockResolver(cluster, cluster).resolve(locks, NOW, until=0))


def test_each_transaction_is_checked_once_and_its_locks_are_resolved_together():
    cluster, resolution = resolve(
        lock(b"a", COMMITTED), lock(b"b", ROLLED_BACK), lock(b"c", COMMITTED), lock(b"d", ROLLED_BACK)
    )
    assert [check.lock_ts for check in cluster.checks] == [COMMITTED, ROLLED_BACK]
    assert cluster.resolved == [(COMMITTED, COMMIT_TS, [b"a", b"c"]), (ROLLED_BACK, 0, [b"b", b"d"])]
    assert resolution == LockResolution()


def test_a_running_transaction_keeps_its_locks_and_counts_as_one_conflict():
    running = [lock(b"%d" % number, RUNNING) for number in range(20)]
    cluster, resolution = resolve(*running, lock(b"a", PUSHED), lock(b"b", COMMITTED))
    assert cluster.resolved == [(COMMITTED, COMMIT_TS, [b"b"])]
    assert resolution == LockResolution(PAUSE_S, {PUSHED})


def test_pessimistic_locks_of_a_committed_transaction_are_rolled_back():
    pessimistic = kvrpcpb.Op.PessimisticLock
    cluster, _ = resolve(
        lock(b"a", COMMITTED, lock_type=pessimistic, lock_for_update_ts=11),
        lock(b"b", COMMITTED),
        lock(b"c", COMMITTED, lock_type=pessimistic, lock_for_update_ts=12),
    )
    assert cluster.unlocked == [(11, [b"a"]), (12, [b"c"])]
    assert cluster.resolved == [(COMMITTED, COMMIT_TS, [b"b"])]


@pytest.mark.parametrize("fields", [{"primary_lock": b"other"}, {"lock_ttl": 0}, {"lock_ttl": 500}], ids=str)
def test_a_lock_with_another_primary_or_ttl_gets_its_own_status_check(fields):
    locks = lock(b"a", RUNNING), lock(b"b", RUNNING, **fields)
    assert resolve(*locks)[0].checks == [resolve(one)[0].checks[0] for one in locks]
