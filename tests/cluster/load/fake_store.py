"""An in-memory fake of `RegionRequestSender` that tests can make lose or corrupt writes."""

from __future__ import annotations

import asyncio
import random
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from drillyard.clients.region_requests import RequestEffect
from drillyard.load.data_check import LoadVerdict
from drillyard.load.history import HistoryWriter
from drillyard.load.properties import WorkloadProperties
from drillyard.load.ycsb_load import YcsbLoad
from drillyard.wire import kvrpcpb


class FakeRequests:
    """Serves raw key-value requests from a dict.

    `changes` is called for each put and returns the value to store. If it returns None, the put is acknowledged but
    dropped.
    """

    def __init__(self, changes: Callable[[bytes, bytes], bytes | None] = lambda key, value: value) -> None:
        self.data: dict[bytes, bytes] = {}
        self._changes = changes

    def close(self) -> None:
        pass

    async def send(
        self, key: bytes, command: str, request: Any, until: float, effect: RequestEffect = RequestEffect.READ
    ) -> Any:
        await asyncio.sleep(0)
        if command == "raw_get":
            value = self.data.get(key)
            return kvrpcpb.RawGetResponse(value=value or b"", not_found=value is None)
        assert command == "raw_put"
        value = self._changes(key, request.value)
        if value is not None:
            self.data[key] = value
        return kvrpcpb.RawPutResponse()

    async def send_per_region(
        self, keys: Any, command: str, request_for: Any, until: float, effect: RequestEffect = RequestEffect.READ
    ) -> list[Any]:
        request = request_for(list(keys))
        if command == "raw_batch_put":
            self.data |= {pair.key: pair.value for pair in request.pairs}
            return [kvrpcpb.RawBatchPutResponse()]
        assert command == "raw_batch_get"
        found = [kvrpcpb.KvPair(key=key, value=self.data[key]) for key in request.keys if key in self.data]
        return [kvrpcpb.RawBatchGetResponse(pairs=found)]


def run_checked_load(
    requests: FakeRequests, core: WorkloadProperties, path: Path, meanwhile: Callable[[int], None] = print
) -> LoadVerdict:
    """Run 400 operations from 4 clients against the fake store and return the data check's verdict.

    `meanwhile` is called before each operation with the operation's index.
    """

    async def run() -> LoadVerdict:
        log = HistoryWriter(path, {}, time.monotonic())
        load = YcsbLoad(requests, core, random.Random(7), 1, log, 5.0)  # type: ignore[arg-type]
        await load.write_initial_data(5.0)
        numbers = iter(range(400))

        async def client() -> None:
            for number in numbers:
                meanwhile(number)
                await load.run_operation()

        await asyncio.gather(*(client() for _ in range(4)))
        await load.read_final_state(time.monotonic() + 5)
        assert load.undecided == 0
        log.close()
        return load.check_history(path)

    return asyncio.run(run())
