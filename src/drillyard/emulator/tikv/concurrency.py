"""The asynchronous side of `store.concurrency`.

Readers wait for in-flight prewrites, and a new leader waits for a timestamp from PD.

A read is registered before it looks at the data, and a prewrite is registered in the same event loop iteration in
which it is proposed. A conflict between the two is therefore always detected, either here or in the region's data.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable

from drillyard.emulator.store.concurrency import ConcurrencyState, InFlightPrewrite
from drillyard.emulator.store.mvcc import MAX_TS
from drillyard.emulator.tikv.region_access import RegionAccess, RegionRequestError
from drillyard.wire import errorpb, kvrpcpb

MAX_TS_SYNC_TIMEOUT_S = 1.0  # timeout for getting a timestamp from PD; clients then retry

LatestTimestamp = Callable[[], Awaitable[int]]  # fetches a timestamp from PD


class ConcurrencyManager:
    def __init__(self, access: RegionAccess, latest_ts: LatestTimestamp) -> None:
        self.state = ConcurrencyState()
        self._access = access
        self._latest_ts = latest_ts

    # ---- readers ----

    async def before_get(self, keys: Iterable[bytes], at: int) -> None:
        """Register a read of the encoded `keys` at timestamp `at`, and wait for conflicting in-flight prewrites."""
        self.state.on_read(at)
        if at == MAX_TS:  # a read of the latest version may miss unacknowledged writes
            return
        for key in keys:
            while (prewrite := self.state.prewrite_blocking_key(key, at)) is not None:
                await self._wait_for_prewrite(prewrite)

    async def before_scan(self, start: bytes, end: bytes, at: int) -> None:
        """Register a range read and wait for conflicting in-flight prewrites. An empty `end` means unbounded."""
        self.state.on_read(at)
        if at == MAX_TS:  # every new prewrite would conflict, so the wait might never end
            return
        while (prewrite := self.state.prewrite_blocking_range(start, end, at)) is not None:
            await self._wait_for_prewrite(prewrite)

    async def _wait_for_prewrite(self, prewrite: InFlightPrewrite) -> None:
        ended = asyncio.Event()
        self.state.add_done_callback(prewrite, ended.set)
        await ended.wait()

    # ---- prewrites ----

    async def sync_max_ts(self, context: kvrpcpb.Context) -> None:
        """Wait until this leader's max timestamp is later than every read served by previous leaders."""
        leader_epoch = self._access.leader_epoch(context.region_id)
        if leader_epoch is None or self.state.is_synced(context.region_id, leader_epoch):
            return  # on a non-leader, the prewrite is rejected later anyway
        try:
            async with asyncio.timeout(MAX_TS_SYNC_TIMEOUT_S):
                self.state.sync_max_ts(context.region_id, leader_epoch, await self._latest_ts())
        except TimeoutError:
            missing = errorpb.MaxTimestampNotSynced()
            text = f"max timestamp of region {context.region_id} is not synchronized with PD"
            raise RegionRequestError(errorpb.Error(message=text, max_timestamp_not_synced=missing)) from None
