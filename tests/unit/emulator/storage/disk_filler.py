"""A subprocess that writes until its disk is full, then reports how the storage failed.

    disk_filler.py DATA [--file-limit BYTES]

It prints JSON with the number of acknowledged batches, the failure's cause and message, the number of `on_failure`
calls, whether the low-water mark was reached first, and the results of using and reopening the storage afterwards.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import random
import resource
from pathlib import Path
from typing import Any

from drillyard.emulator.host.storage import Batch, Storage, StorageFailed, StorageOpenError, StorageOptions

MIB = 1 << 20
OPTIONS = StorageOptions(memtable_bytes=MIB, reserve_bytes=6 * MIB, low_water_bytes=6 * MIB)


async def fill(storage: Storage) -> dict[str, Any]:
    told: list[Exception] = []
    storage.on_failure = told.append
    acknowledged, warned = 0, False
    try:
        while True:
            batch = Batch()
            batch.put(b"key %08d" % acknowledged, random.randbytes(4_000))
            storage.write(batch)
            await storage.wait_durable()
            acknowledged += 1
            warned = warned or storage.is_almost_full()
    except StorageFailed as failure:
        report = {"cause": failure.cause.name, "reason": failure.reason, "fix": failure.fix}
    try:
        storage.get(b"key 00000000")
    except StorageFailed:
        report["afterwards"] = "dead"
    return report | {"acknowledged": acknowledged, "warned": warned, "told": len(told)}


def reopen(path: Path) -> str:
    try:
        storage = Storage.open(path, "tikv", OPTIONS)
    except StorageOpenError as refused:
        return refused.cause.name
    released = storage.reserve_released
    storage.close()
    return "opened with the reserve" if released else "opened"


def main() -> None:
    parser = argparse.ArgumentParser()
    parser.add_argument("data", type=Path)
    parser.add_argument("--file-limit", type=int)
    arguments = parser.parse_args()
    storage = Storage.open(arguments.data, "tikv", OPTIONS)
    if arguments.file_limit is not None:
        resource.setrlimit(resource.RLIMIT_FSIZE, (arguments.file_limit, resource.RLIM_INFINITY))
    report = asyncio.run(fill(storage))
    storage.close()
    if arguments.file_limit is not None:
        resource.setrlimit(resource.RLIMIT_FSIZE, (resource.RLIM_INFINITY, resource.RLIM_INFINITY))
    report["restart"] = reopen(arguments.data)
    print(json.dumps(report))


if __name__ == "__main__":
    main()
