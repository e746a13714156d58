"""Conformance checks for tikv-client, the PyPI bindings for the Rust client.

`drillyard conformance` runs this script as a subprocess. Each check prints one line of JSON.

Usage: with_tikv_client.py raw|raw-asyncio|txn|txn-asyncio PD_ENDPOINT,…
"""

from __future__ import annotations

import asyncio
import json
import os
import sys
from collections.abc import Awaitable, Callable
from typing import Any

import tikv_client
from tikv_client import asynchronous

CHECK_S = 20.0
IS_ASYNCIO = sys.argv[1:2] != [] and sys.argv[1].endswith("-asyncio")
Act = Callable[[], Awaitable[None]]


def report(name: str, error: BaseException | None) -> None:
    line: dict[str, object] = {"check": name, "passed": error is None}
    if error is not None:
        line["why"] = f"{type(error).__name__}: {error}"
    print(json.dumps(line), flush=True)


async def check(name: str, act: Act) -> None:
    try:
        await (asyncio.wait_for(act(), CHECK_S) if IS_ASYNCIO else act())
    except Exception as error:
        report(name, error)
    else:
        report(name, None)


def expect(got: object, wanted: object) -> None:
    if got != wanted:
        raise AssertionError(f"got {got!r:.200}, expected {wanted!r:.200}")


class AsyncAdapter:
    """Wraps a synchronous client in an async interface, so that the same checks can test both APIs."""

    def __init__(self, inner: Any) -> None:
        self._inner = inner

    def __getattr__(self, name: str) -> Any:
        attribute = getattr(self._inner, name)
        if not callable(attribute):
            return attribute

        async def call(*arguments: Any, **named: Any) -> Any:
            value = attribute(*arguments, **named)
            return AsyncAdapter(value) if type(value).__module__.startswith("tikv_client") else value

        return call


# ---- RawKV ----


async def check_raw_api(client: Any) -> None:
    async def check_reads_and_writes() -> None:
        await client.delete(b"rust-0")
        expect(await client.get(b"rust-0"), None)
        await client.put(b"rust-0", b"zero")
        expect(await client.get(b"rust-0"), b"zero")

    async def check_batches() -> None:
        await client.batch_put({b"rust-%d" % i: b"%d" % i for i in range(1, 6)})
        found = dict(await client.batch_get([b"rust-1", b"rust-5", b"rust-9"]))
        expect(found, {b"rust-1": b"1", b"rust-5": b"5"})

    async def check_scans() -> None:
        expect(await client.scan(b"rust-1", b"rust-4", 10), [(b"rust-%d" % i, b"%d" % i) for i in (1, 2, 3)])
        expect(await client.scan(b"rust-1", b"rust-4", 2), [(b"rust-1", b"1"), (b"rust-2", b"2")])
        expect(await client.scan_keys(b"rust-", b"rust.", 10), [b"rust-%d" % i for i in range(6)])

    async def check_deletes() -> None:
        await client.delete(b"rust-0")
        await client.batch_delete([b"rust-1", b"rust-2"])
        await client.delete_range(b"rust-3", b"rust-5")
        expect(await client.scan_keys(b"rust-", b"rust.", 10), [b"rust-5"])

    await check("get, put", check_reads_and_writes)
    await check("batch_put, batch_get", check_batches)
    await check("scan, scan_keys", check_scans)
    await check("delete, batch_delete, delete_range", check_deletes)


# ---- Transactions ----


async def check_transaction_api(client: Any) -> None:
    async def check_timestamps() -> None:
        one, two = await client.current_timestamp(), await client.current_timestamp()
        expect(one < two, True)

    await check("current_timestamp increases", check_timestamps)
    for kind, is_pessimistic in (("optimistic", False), ("pessimistic", True)):
        await check(f"{kind} commit", lambda: check_commit(client, is_pessimistic))  # noqa: B023
        await check(f"{kind} transaction reads its own writes", lambda: check_read_own_writes(client, is_pessimistic))  # noqa: B023
        await check(f"{kind} rollback", lambda: check_rollback(client, is_pessimistic))  # noqa: B023
    await check("get_for_update, batch_get_for_update, lock_keys", lambda: check_locks(client))
    await check("a write conflict is reported", lambda: check_write_conflict(client))
    await check("inserting an existing key is rejected", lambda: check_duplicate_insert(client))
    await check("snapshot: get, batch_get, scan, key_exists", lambda: check_snapshot(client))


async def check_commit(client: Any, is_pessimistic: bool) -> None:
    transaction = await client.begin(is_pessimistic)
    for i in range(10):
        await transaction.put(b"rtx-%d" % i, b"%d" % i)
    await transaction.commit()
    after = await client.begin(False)
    expect(await after.get(b"rtx-3"), b"3")
    expect(dict(await after.batch_get([b"rtx-1", b"rtx-9", b"rtx-none"])), {b"rtx-1": b"1", b"rtx-9": b"9"})
    expect([key for key, _ in list(await after.scan(b"rtx-2", b"rtx-5", 10))], [b"rtx-2", b"rtx-3", b"rtx-4"])
    await after.commit()
    removing = await client.begin(is_pessimistic)
    await removing.delete(b"rtx-3")
    await removing.commit()
    last = await client.begin(False)
    expect(await last.get(b"rtx-3"), None)
    await last.commit()


async def check_read_own_writes(client: Any, is_pessimistic: bool) -> None:
    transaction = await client.begin(is_pessimistic)
    await transaction.put(b"rown-1", b"new")
    expect(await transaction.get(b"rown-1"), b"new")
    expect(await transaction.key_exists(b"rown-1"), True)
    expect(list(await transaction.scan_keys(b"rown-", b"rown.", 10)), [b"rown-1"])
    await transaction.rollback()


async def check_rollback(client: Any, is_pessimistic: bool) -> None:
    transaction = await client.begin(is_pessimistic)
    await transaction.put(b"rback", b"never")
    await transaction.rollback()
    after = await client.begin(False)
    expect(await after.get(b"rback"), None)
    await after.commit()


async def check_locks(client: Any) -> None:
    setting = await client.begin(False)
    await setting.put(b"rlock-1", b"one")
    await setting.commit()
    transaction = await client.begin(True)
    expect(await transaction.get_for_update(b"rlock-1"), b"one")
    expect(dict(await transaction.batch_get_for_update([b"rlock-1", b"rlock-2"])), {b"rlock-1": b"one"})
    await transaction.lock_keys([b"rlock-3"])
    await transaction.put(b"rlock-1", b"two")
    await transaction.commit()
    after = await client.begin(False)
    expect(await after.get(b"rlock-1"), b"two")
    await after.commit()


async def check_write_conflict(client: Any) -> None:
    first = await client.begin(False)
    second = await client.begin(False)
    await second.put(b"rconflict", b"second")
    await second.commit()
    await first.put(b"rconflict", b"first")
    try:
        await first.commit()
    except Exception as error:
        expect("onflict" in str(error), True)
    else:
        raise AssertionError("both conflicting transactions committed")


async def check_duplicate_insert(client: Any) -> None:
    setting = await client.begin(False)
    await setting.put(b"rinsert", b"there")
    await setting.commit()
    transaction = await client.begin(True)
    try:
        await transaction.insert(b"rinsert", b"again")
        await transaction.commit()
    except Exception as error:
        expect("xist" in str(error), True)
    else:
        raise AssertionError("inserting an existing key succeeded")


async def check_snapshot(client: Any) -> None:
    setting = await client.begin(False)
    await setting.put(b"rsnap", b"before")
    await setting.commit()
    snapshot = client.snapshot(await client.current_timestamp(), False)
    snapshot = await snapshot if asyncio.iscoroutine(snapshot) else snapshot
    changing = await client.begin(False)
    await changing.put(b"rsnap", b"after")
    await changing.commit()
    expect(await snapshot.get(b"rsnap"), b"before")
    expect(dict(await snapshot.batch_get([b"rsnap"])), {b"rsnap": b"before"})
    expect(list(await snapshot.scan(b"rsnap", b"rsnaq", 10)), [(b"rsnap", b"before")])
    expect(await snapshot.key_exists(b"rsnap"), True)


def main(area: str, endpoints: list[str]) -> None:
    kind, _, flavour = area.partition("-")
    scenario = check_raw_api if kind == "raw" else check_transaction_api
    name = "RawClient" if kind == "raw" else "TransactionClient"
    if flavour:

        async def check_asyncio_client() -> None:
            await scenario(await getattr(asynchronous, name).connect(endpoints))

        asyncio.run(check_asyncio_client())
        return
    # The synchronous client runs the event loop itself and fails inside a running loop, so drive the coroutine
    # manually.
    loop = asyncio.new_event_loop()
    asyncio.set_event_loop(loop)
    client = AsyncAdapter(getattr(tikv_client, name).connect(endpoints))
    drive_coroutine(scenario(client))


def drive_coroutine(work: Any) -> None:
    try:
        while True:
            work.send(None)
    except StopIteration:
        pass


if __name__ == "__main__":
    main(sys.argv[1], sys.argv[2].split(","))
    # Skip interpreter shutdown: the extension's threads may still hold Python objects and would abort the process.
    os._exit(0)
