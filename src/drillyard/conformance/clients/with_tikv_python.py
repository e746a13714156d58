"""Conformance checks for the blocking and asyncio RawKV APIs of the PyPI package tikv-python.

`drillyard conformance` runs this script as a subprocess. Each check prints one line of JSON.

Usage: with_tikv_python.py raw|raw-asyncio PD_ENDPOINT,…
"""

from __future__ import annotations

import asyncio
import json
import sys
from collections.abc import Callable
from functools import partial

import tikv

PAIRS = {b"py-%03d" % i: b"value %d" % i for i in range(700)}  # enough to span several scan pages and batches


def check(name: str, act: Callable[[], None]) -> None:
    try:
        act()
    except Exception as error:
        print(json.dumps({"check": name, "passed": False, "why": f"{type(error).__name__}: {error}"}), flush=True)
    else:
        print(json.dumps({"check": name, "passed": True}), flush=True)


def expect(got: object, wanted: object) -> None:
    if got != wanted:
        raise AssertionError(f"got {got!r:.200}, expected {wanted!r:.200}")


def check_reads_and_writes(client: tikv.RawClient) -> None:
    expect(client.get(b"py"), None)
    client.put(b"py", b"one")
    expect(client.get(b"py"), b"one")
    client.put(b"py", b"")
    expect(client.get(b"py"), b"")
    client.delete(b"py")
    client.delete(b"py")
    expect(client.get(b"py"), None)


def check_batches_and_scans(client: tikv.RawClient) -> None:
    client.put_many(PAIRS)
    expect(client.get_many([*PAIRS, b"py-none"]), PAIRS)
    everything = list(client.scan(prefix=b"py-"))
    expect(everything, sorted(PAIRS.items()))
    expect(list(client.scan(prefix=b"py-", reverse=True)), everything[::-1])
    expect(list(client.scan(b"py-010", b"py-020", limit=4)), everything[10:14])
    expect(list(client.scan(b"py-010", b"py-020", limit=4, reverse=True)), everything[19:15:-1])
    expect(list(client.scan_keys(b"py-010", b"py-013")), [key for key, _ in everything[10:13]])


def check_deletes(client: tikv.RawClient) -> None:
    client.delete_many(list(PAIRS)[:100])
    client.delete_range(b"py-200", b"py-300")
    everything = sorted(PAIRS.items())
    expect(list(client.scan(prefix=b"py-")), everything[100:200] + everything[300:])
    client.delete_range(prefix=b"py-")
    expect(list(client.scan(prefix=b"py-")), [])


def check_compare_and_swap(endpoints: list[str]) -> None:
    with tikv.RawClient(endpoints, atomic=True) as client:
        client.delete(b"py-swap")
        expect(client.compare_and_swap(b"py-swap", None, b"1"), (True, None))
        expect(client.compare_and_swap(b"py-swap", None, b"2"), (False, b"1"))
        expect(client.compare_and_swap(b"py-swap", b"1", b"2"), (True, b"1"))
        expect(client.get(b"py-swap"), b"2")


def check_checksum(client: tikv.RawClient) -> None:
    client.put(b"py-sum-1", b"one")
    client.put(b"py-sum-2", b"two")
    checksum = client.checksum(prefix=b"py-sum-")
    expect((checksum.keys, checksum.size), (2, 22))


def check_large_value(client: tikv.RawClient) -> None:
    large = bytes(range(256)) * (4 * 4096)  # 4 MiB
    client.put(b"py-large", large)
    expect(client.get(b"py-large") == large, True)
    client.delete(b"py-large")


def check_ttl_rejected(client: tikv.RawClient) -> None:
    try:
        client.put(b"py-ttl", b"v", ttl=10)
    except tikv.ServerError as error:
        expect("ttl is not enabled" in str(error), True)
    else:
        raise AssertionError("a put with a TTL succeeded although TTL is disabled")


def check_endpoint(endpoint: str) -> None:
    with tikv.RawClient(endpoint) as client:
        expect(client.get(b"py-none"), None)


def check_asyncio_api(endpoints: list[str]) -> None:
    async def scenario() -> None:
        async with tikv.AsyncRawClient(endpoints) as client:
            await asyncio.gather(*(client.put(b"aio-%02d" % i, b"%d" % i) for i in range(50)))
            expect(len(await client.get_many([b"aio-%02d" % i for i in range(60)])), 50)
            expect([key async for key in client.scan_keys(prefix=b"aio-4")], [b"aio-4%d" % i for i in range(10)])
            await client.delete_range(prefix=b"aio-")
            expect(await client.get(b"aio-01"), None)

    asyncio.run(scenario())


def main(area: str, endpoints: list[str]) -> None:
    if area == "raw-asyncio":
        check("50 concurrent puts, reads, scan, delete range", lambda: check_asyncio_api(endpoints))
        return
    with tikv.RawClient(endpoints) as client:
        check("get, put, delete", lambda: check_reads_and_writes(client))
        check("put_many, get_many, forward and reverse scans", lambda: check_batches_and_scans(client))
        check("delete_many, delete_range", lambda: check_deletes(client))
        check("compare_and_swap", lambda: check_compare_and_swap(endpoints))
        check("checksum", lambda: check_checksum(client))
        check("4 MiB value", lambda: check_large_value(client))
        check("a put with a TTL is rejected when TTL is disabled", lambda: check_ttl_rejected(client))
    for number, endpoint in enumerate(endpoints, start=1):
        check(f"connect through PD endpoint {number}", partial(check_endpoint, endpoint))


if __name__ == "__main__":
    main(sys.argv[1], sys.argv[2].split(","))
