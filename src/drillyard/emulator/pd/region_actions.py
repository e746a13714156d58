"""Bulk region scatter and split operations, shared by the gRPC and HTTP APIs.

The client waits for the result and chooses how often failures are retried. The work runs in batches to keep the
leader responsive.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

from drillyard.emulator.pd.leadership import PdLeadership
from drillyard.emulator.placement.operator_api import OperatorApi

SCATTER_BATCH_SIZE = 50  # regions per batch; a batch takes about 5 ms
MAX_RETRIES = 10
MAX_BACKOFF_S = 10.0
SPLIT_CHECK_S = 0.1
SPLIT_CHECKS = 600


async def scatter(leadership: PdLeadership, region_ids: Sequence[int], group: str, retries: int) -> list[int]:
    """Scatter regions and return the IDs that failed. Raises `OperatorRefused` if there are no regions to scatter."""
    left = list(region_ids)
    OperatorApi.from_placement(leadership.placement, leadership.clock.now_ns()).check_scatter(left)
    for attempt in range(min(retries, MAX_RETRIES) + 1):
        asked, left = left, []
        for start in range(0, len(asked), SCATTER_BATCH_SIZE):
            operator_api = OperatorApi.from_placement(leadership.placement, leadership.clock.now_ns())
            left += operator_api.scatter_all(asked[start : start + SCATTER_BATCH_SIZE], group)
            leadership.flush_output()
            await asyncio.sleep(0)
        if not left or leadership.ended.is_set():
            break
        await asyncio.sleep(min(0.1 * 2**attempt, MAX_BACKOFF_S))
    return left


async def split(leadership: PdLeadership, keys: Sequence[bytes], retries: int) -> tuple[int, list[int]]:
    """Split regions at `keys` and return the percentage completed and the new region IDs.

    Each attempt waits up to a minute for the new regions to appear.
    """
    regions = leadership.consensus.cluster.regions

    def is_region_start(key: bytes) -> bool:
        region = regions.find(key)
        return region is not None and region.start_key == key

    left = set(keys)
    for attempt in range(min(retries, MAX_RETRIES) + 1):
        started = OperatorApi.from_placement(leadership.placement, leadership.clock.now_ns()).split_at(sorted(left))
        leadership.flush_output()
        awaited = {key for keys in started.values() for key in keys}
        for _ in range(SPLIT_CHECKS):
            left -= {key for key in left if is_region_start(key)}
            if not awaited & left or leadership.ended.is_set():
                break
            await asyncio.sleep(SPLIT_CHECK_S)
        if not left or leadership.ended.is_set():
            break
        await asyncio.sleep(min(0.1 * 2**attempt, MAX_BACKOFF_S))
    found = {region.id for key in set(keys) - left if (region := regions.find(key))}
    return (100 - len(left) * 100 // len(keys) if keys else 0), sorted(found)
