"""Tests Drillyard's transactional client, including how it resolves locks left by other clients."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

import pytest

from drillyard.clients.calls import CallFailed
from drillyard.clients.old_locks import find_old_locks, roll_back_transactions
from drillyard.clients.region_requests import RequestEffect, RequestMaybeApplied, RequestNotApplied
from drillyard.clients.tikv import AttemptResult
from drillyard.clients.txn import Transaction, TxnClient
from drillyard.wire import kvrpcpb
from tests.support.client_cluster import ClientCluster

TTL_MS = 300
Case = Callable[[TxnClient], Awaitable[None]]


def played(cluster: ClientCluster, case: Case) -> None:
    async def run() -> None:
        client = TxnClient(cluster.pd_endpoints, timeout_s=20.0)
        try:
            await case(client)
        finally:
            await client.wait_for_background_commits()

    asyncio.run(run())


async def written(client: TxnClient, **values: str) -> None:
    transaction = await client.begin()
    for key, value in values.items():
        transaction.put(key.encode(), value.encode())
    assert (await transaction.commit()).result is AttemptResult.OK


async def read(client: TxnClient, *keys: str) -> dict[str, str]:
    found = await (await client.snapshot()).batch_get([key.encode() for key in keys])
    return {key.decode(): value.decode() for key, value in found.items()}


async def sent(client: TxnClient, command: str, key: str, request: object) -> object:
    until = asyncio.get_running_loop().time() + 20
    answer = await client.requests.send(key.encode(), command, request, until, RequestEffect.IDEMPOTENT)
    assert not getattr(answer, "errors", ())
    return answer


async def prewritten(client: TxnClient, primary: str, *keys: str, **more: object) -> int:
    """Prewrite the value "late" without committing, like a crashed client, and return the start timestamp."""
    start_ts = await client.timestamps.get(client.new_deadline())
    for key in keys:
        is_async = bool(more) and key == primary
        request = kvrpcpb.PrewriteRequest(
            mutations=[kvrpcpb.Mutation(op=kvrpcpb.Op.Put, key=key.encode(), value=b"late")],
            primary_lock=primary.encode(),
            start_version=start_ts,
            lock_ttl=TTL_MS,
            txn_size=len(keys),
            min_commit_ts=start_ts + 1,
            use_async_commit=bool(more),
            secondaries=more["secondaries"] if is_async else [],  # type: ignore[arg-type]
        )
        await sent(client, "prewrite", key, request)
    return start_ts


def test_reads_writes_and_deletes(cluster: ClientCluster) -> None:
    async def case(client: TxnClient) -> None:
        await written(client, one="1", two="2", three="3")
        former = await client.snapshot()
        transaction = await client.begin()
        transaction.delete(b"two")
        transaction.put(b"one", b"new")
        assert await transaction.get(b"one") == b"new"
        assert await transaction.get(b"two") is None
        assert (await transaction.commit()).result is AttemptResult.OK
        assert await read(client, "one", "two", "three") == {"one": "new", "three": "3"}
        assert await former.scan(b"one", b"tx", 10) == [(b"one", b"1"), (b"three", b"3"), (b"two", b"2")]
        assert await former.scan(b"one", b"", 2) == [(b"one", b"1"), (b"three", b"3")]

    played(cluster, case)


def test_the_second_of_two_optimistic_transactions_fails_for_certain(cluster: ClientCluster) -> None:
    async def case(client: TxnClient) -> None:
        await written(client, contested="0")
        first, second = await client.begin(), await client.begin()
        first.put(b"contested", b"1")
        second.put(b"contested", b"2")
        assert (await first.commit()).result is AttemptResult.OK
        assert (await second.commit()).result is AttemptResult.FAILED
        assert await read(client, "contested") == {"contested": "1"}

    played(cluster, case)


def test_pessimistic_transactions_wait_for_each_other(cluster: ClientCluster) -> None:
    async def case(client: TxnClient) -> None:
        await written(client, counter="0")

        async def count() -> None:
            for _ in range(5):
                transaction = await client.begin(is_pessimistic=True)
                found = await transaction.lock(b"counter")
                transaction.put(b"counter", b"%d" % (int(found[b"counter"]) + 1))
                assert (await transaction.commit()).result is AttemptResult.OK

        await asyncio.gather(*(count() for _ in range(4)))
        assert await read(client, "counter") == {"counter": "20"}

    played(cluster, case)


def test_a_transaction_without_a_commit_is_rolled_back_once_its_time_is_over(cluster: ClientCluster) -> None:
    async def case(client: TxnClient) -> None:
        await written(client, gone1="old", gone2="old")
        await prewritten(client, "gone1", "gone1", "gone2")
        assert await read(client, "gone1", "gone2") == {"gone1": "old", "gone2": "old"}
        await written(client, gone1="next", gone2="next")  # the locks no longer block writes

    played(cluster, case)


def test_a_commit_of_the_primary_counts_for_all_keys(cluster: ClientCluster) -> None:
    async def case(client: TxnClient) -> None:
        await written(client, half1="old", half2="old")
        start_ts = await prewritten(client, "half1", "half1", "half2")
        commit_ts = await client.timestamps.get(client.new_deadline())
        request = kvrpcpb.CommitRequest(start_version=start_ts, keys=[b"half1"], commit_version=commit_ts)
        await sent(client, "commit", "half1", request)
        assert await read(client, "half1", "half2") == {"half1": "late", "half2": "late"}

    played(cluster, case)


@pytest.mark.parametrize("is_complete", [True, False])
def test_an_asynchronous_commit_counts_if_all_keys_were_prewritten(cluster: ClientCluster, is_complete: bool) -> None:
    """The client has crashed. If any key was not prewritten, it cannot have reported a successful commit."""

    async def case(client: TxnClient) -> None:
        await written(client, async1="old", async2="old", async3="old")
        locked = ("async1", "async2", "async3") if is_complete else ("async1", "async2")
        await prewritten(client, "async1", *locked, secondaries=[b"async2", b"async3"])
        await asyncio.sleep(2 * TTL_MS / 1000)
        value = "late" if is_complete else "old"
        assert await read(client, "async2", "async1", "async3") == dict.fromkeys(("async1", "async2", "async3"), value)

    played(cluster, case)


def test_a_pessimistic_lock_of_a_dead_client_is_removed(cluster: ClientCluster) -> None:
    async def case(client: TxnClient) -> None:
        await written(client, held1="old", held2="old")
        start_ts = await client.timestamps.get(client.new_deadline())
        for key in ("held1", "held2"):
            request = kvrpcpb.PessimisticLockRequest(
                mutations=[kvrpcpb.Mutation(op=kvrpcpb.Op.PessimisticLock, key=key.encode())],
                primary_lock=b"held1",
                start_version=start_ts,
                for_update_ts=start_ts,
                lock_ttl=TTL_MS,
            )
            await sent(client, "pessimistic_lock", key, request)
        await written(client, held2="new")
        transaction = await client.begin(is_pessimistic=True)
        assert await transaction.lock(b"held1", b"held2") == {b"held1": b"old", b"held2": b"new"}
        await transaction.rollback()

    played(cluster, case)


def test_a_transaction_that_others_have_rolled_back_fails_for_certain(cluster: ClientCluster) -> None:
    async def case(client: TxnClient) -> None:
        transaction = await client.begin()
        transaction.put(b"outlived", b"late")
        request = kvrpcpb.BatchRollbackRequest(start_version=transaction.start_ts, keys=[b"outlived"])
        await sent(client, "batch_rollback", "outlived", request)
        assert (await transaction.commit()).result is AttemptResult.FAILED
        assert await read(client, "outlived") == {}

    played(cluster, case)


@pytest.mark.parametrize(
    ("failure", "result"),
    [
        (RequestMaybeApplied("timed-out", "silence"), AttemptResult.UNKNOWN),
        (RequestNotApplied("refused", "no"), AttemptResult.FAILED),
    ],
)
def test_a_commit_without_an_answer_is_unknown(
    cluster: ClientCluster, monkeypatch: pytest.MonkeyPatch, failure: CallFailed, result: AttemptResult
) -> None:
    async def case(client: TxnClient) -> None:
        ask = client.requests.send

        async def ask_but_commits(key: bytes, command: str, *more: object) -> object:
            if command == "commit":
                raise failure
            return await ask(key, command, *more)  # type: ignore[arg-type]

        transaction: Transaction = await client.begin()
        transaction.put(b"silent-" + result.value.encode(), b"x")
        monkeypatch.setattr(client.requests, "send", ask_but_commits)
        assert (await transaction.commit()).result is result

    played(cluster, case)


@pytest.mark.parametrize(("is_committed", "value"), [(False, "early"), (True, "late")])
def test_transactions_of_dead_clients_are_ended(cluster: ClientCluster, is_committed: bool, value: str) -> None:
    async def case(client: TxnClient) -> None:
        await written(client, dead1="early", dead2="early")
        start_ts = await prewritten(client, "dead1", "dead1", "dead2")
        if is_committed:
            commit_ts = await client.timestamps.get(client.new_deadline())
            request = kvrpcpb.CommitRequest(start_version=start_ts, keys=[b"dead1"], commit_version=commit_ts)
            await sent(client, "commit", "dead1", request)
        assert not await find_old_locks(client, 3600)
        found = await find_old_locks(client, 0)
        dead = [lock.key for lock in found if lock.key.startswith(b"dead")]  # other tests leave locks, too
        assert dead == ([b"dead2"] if is_committed else [b"dead1", b"dead2"])
        await roll_back_transactions(client, found)
        assert not await find_old_locks(client, 0)
        assert await read(client, "dead1", "dead2") == {"dead1": value, "dead2": value}

    played(cluster, case)
