"""Detect transactional data on API version 1, where raw keys must not be written beside it. All queries are reads.

Transactions keep their commit records in the `write` column family, which RawKV can scan on API version 1.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Sequence
from contextlib import closing, suppress

from drillyard.clients import calls
from drillyard.clients.calls import CallFailed, Dial
from drillyard.clients.pd_group import PdClusterClient
from drillyard.clients.tikv import API_VERSION_MISMATCH, NO_SUCH_FAMILY, RegionRoute, StoreChannels, classify_error_text
from drillyard.system import environment
from drillyard.wire import keys, kvrpcpb, pdpb, services

LISTED_REGIONS, SAMPLED_REGIONS = 1024, 64
REQUEST_TIMEOUT_S = 2.0
RECHECK_S = 10.0
RETRY_PAUSES_S = (0.0, 0.2, 0.5)  # PD learns of a new region leader with a short delay
TIMESTAMP_BYTES = 8


class TxnDataTracker:
    """Remembers the last conclusive result, so that `watch` can keep writing through an outage to measure it."""

    def __init__(self) -> None:
        self.is_present: bool | None = None
        self._checked_at = -math.inf

    @property
    def is_due(self) -> bool:
        return not self.is_present and environment.monotonic() - self._checked_at >= RECHECK_S

    async def check(self, pds: Sequence[str], cluster_id: int, dial: Dial) -> None:
        with (
            closing(PdClusterClient(pds, timeout_s=REQUEST_TIMEOUT_S, dial=dial, cluster_id=cluster_id)) as client,
            closing(StoreChannels(REQUEST_TIMEOUT_S, dial)) as stores,
        ):
            gives_up_at = environment.monotonic() + REQUEST_TIMEOUT_S
            for pause_s in RETRY_PAUSES_S:
                await asyncio.sleep(pause_s)
                with suppress(CallFailed):
                    self.is_present = await _detect(client, stores)
                    break
                if self.is_present is not None or environment.monotonic() >= gives_up_at:
                    break
        self._checked_at = environment.monotonic()


async def _detect(pd: PdClusterClient, stores: StoreChannels) -> bool:
    """Scan a sample of the regions. Raises CallFailed if no commit record was found and a region did not respond."""

    async def has_commit_record(entry: pdpb.Region) -> bool | None:
        try:
            address = (await pd.store(entry.leader.store_id)).address
        except CallFailed:
            return None
        region = entry.region
        return await _scan(stores, RegionRoute(region.start_key, region.end_key, region, entry.leader, address))

    listed = await pd.call(services.PD.ScanRegions, pdpb.ScanRegionsRequest(limit=LISTED_REGIONS))
    results = await asyncio.gather(*map(has_commit_record, sample_regions(listed.regions)))
    if not any(results) and (not results or None in results):
        raise CallFailed(calls.STATUS, "not every region could be read")
    return any(results)


def sample_regions(regions: Sequence[pdpb.Region]) -> list[pdpb.Region]:
    """Spread the sample over the key space, separately for regions that start at a transactional key and the rest."""
    sample: list[pdpb.Region] = []
    for is_raw in (False, True):
        group = [one for one in regions if (_bytes_after_key(one.region.start_key) is None) is is_raw]
        sample += group[:: -max(1, math.ceil(len(group) / SAMPLED_REGIONS))]
    return sample


async def _scan(stores: StoreChannels, route: RegionRoute) -> bool | None:
    request = kvrpcpb.RawScanRequest(start_key=route.start, end_key=route.end, limit=1, key_only=True, cf="write")
    outcome, answer = await stores.send_once(services.TIKV.RawScan, request, route, is_write=False)
    errors = [classify_error_text(one.error.abort) for one in answer.kvs if one.HasField("error")] if answer else []
    if {outcome.kind, *errors} & {API_VERSION_MISMATCH, NO_SUCH_FAMILY}:
        return False  # API version 2 keeps raw keys apart
    if answer is None or errors:
        return None
    return any(_bytes_after_key(pair.key) == TIMESTAMP_BYTES for pair in answer.kvs)


def _bytes_after_key(stored: bytes) -> int | None:
    """Return the number of bytes that follow a transactional key, or None if `stored` does not start with one."""
    try:
        return len(keys.decode(stored)[1])
    except keys.BadKey:
        return None
