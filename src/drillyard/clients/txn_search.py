"""Search a cluster for transactional data on API version 1. All requests are reads.

Transactions keep their commit records in the `write` column family, which RawKV can scan on API version 1. The search
covers every region. After the first batch, it skips the regions whose leader's metrics show that this column family is
empty, so a large RawKV cluster costs one request per store.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Iterable, Mapping, Sequence
from contextlib import closing, suppress

from drillyard.clients import calls
from drillyard.clients.calls import CallFailed, Dial
from drillyard.clients.http import HttpClient
from drillyard.clients.pd_api import PdApi
from drillyard.clients.pd_group import PdClusterClient
from drillyard.clients.tikv import API_VERSION_MISMATCH, NO_SUCH_FAMILY, RegionRoute, StoreChannels, classify_error_text
from drillyard.model.observation import ObservedStore
from drillyard.model.topology import Purpose
from drillyard.system import environment
from drillyard.wire import keys, kvrpcpb, pdpb, services

REGIONS_PER_STEP, STORES_PER_STEP = 128, 16
REQUEST_TIMEOUT_S = 2.0
RETRY_PAUSES_S = (0.0, 0.2, 0.5)  # PD learns of a new region leader with a short delay
METRICS_LIFETIME_S = 120.0  # a long scan pauses to read the metrics again, which may make it unnecessary
TIMESTAMP_BYTES = 8
_KEY_COUNT = b"estimate_num_keys"
_WRITE_GAUGE = re.compile(rb'\ntikv_engine_(estimate_num_keys|num_files_at_level)\{[^}\n]*\bcf="write"[^}\n]*\} (\S+)')


class TxnSearchClient:
    """Sends the requests of a search. `members` holds each member's addresses, keyed by purpose."""

    def __init__(
        self,
        pds: Sequence[str],
        cluster_id: int,
        members: Iterable[Mapping[str, str]],
        dial: Dial,
        timeout_s: float = REQUEST_TIMEOUT_S,
    ) -> None:
        self.timeout_s = timeout_s
        self._pd = PdClusterClient(pds, timeout_s=self.timeout_s, dial=dial, cluster_id=cluster_id)
        self._channels = StoreChannels(self.timeout_s, dial)
        self._status_addresses = {one[Purpose.CLIENT.value]: one.get(Purpose.STATUS.value) for one in members}
        self._store_addresses: dict[int, str] = {}
        self._dial = dial
        self.keeps_raw_keys_apart = False  # set once a store reveals API version 2

    def close(self) -> None:
        self._pd.close()
        self._channels.close()

    async def list_leading_stores(self) -> tuple[list[ObservedStore], int]:
        """Return the stores that lead regions, and the number of regions in the cluster."""
        with closing(PdApi.for_member((await self._pd.leader()).address, self._dial, self.timeout_s)) as api:
            regions = await api.region_count()
            return [store for store in await api.stores() if store.leader_count], regions

    async def read_metrics(self, store: ObservedStore) -> bytes:
        """Return the store's metrics, or nothing if they cannot be read."""
        if address := self._status_addresses.get(store.address):
            with suppress(CallFailed), closing(HttpClient(address, self._dial)) as client:
                page = await client.get("/metrics", timeout_s=self.timeout_s)
                return page.body if page.status == 200 else b""
        return b""

    async def list_regions(self, start: bytes) -> Sequence[pdpb.Region]:
        request = pdpb.ScanRegionsRequest(start_key=start, limit=REGIONS_PER_STEP)
        regions: Sequence[pdpb.Region] = (await self._pd.call(services.PD.ScanRegions, request)).regions
        if not regions or b"" < regions[-1].region.end_key <= start:
            raise CallFailed(calls.STATUS, f"PD reports no region for key {start!r}")
        return regions

    async def has_commit_record(self, entry: pdpb.Region) -> bool | None:
        """Read one key name from the region. Return None if the region cannot be read."""
        region, store_id = entry.region, entry.leader.store_id
        try:
            address = self._store_addresses.get(store_id) or (await self._pd.store(store_id)).address
        except CallFailed:
            return None
        self._store_addresses[store_id] = address
        route = RegionRoute(region.start_key, region.end_key, region, entry.leader, address)
        request = kvrpcpb.RawScanRequest(start_key=route.start, end_key=route.end, limit=1, key_only=True, cf="write")
        outcome, answer = await self._channels.send_once(services.TIKV.RawScan, request, route, is_write=False)
        errors = [classify_error_text(one.error.abort) for one in answer.kvs if one.HasField("error")] if answer else []
        if {outcome.kind, *errors} & {API_VERSION_MISMATCH, NO_SUCH_FAMILY}:
            self.keeps_raw_keys_apart = True
            return False
        if answer is None or errors:
            return None
        return any(_is_versioned_key(pair.key) for pair in answer.kvs)


class TxnSearch:
    """One pass over the cluster, taken in steps of bounded cost.

    `was_empty` means that an earlier pass found the column family empty on all stores. Any key that the metrics show
    now counts as transactional data, because locating it could take hours of steps.
    """

    def __init__(self, *, was_empty: bool = False) -> None:
        self.is_finished = False
        self.is_present: bool | None = None  # stays None if nothing was found but a region could not be read
        self.was_empty = was_empty
        self._has_gaps = False
        self.listed_regions = 0
        self._next_key = b""
        self._stores_read_at = 0.0
        self._unread_stores: list[ObservedStore] | None = None
        self._empty_stores: set[int] = set()
        self._may_skip_scan = False  # every region has a leader, and all stores read so far are empty

    @property
    def can_conclude(self) -> bool:
        """True if further steps can still rule out transactional data."""
        is_reading_stores = self._unread_stores is None or (bool(self._unread_stores) and self._may_skip_scan)
        return not self.is_finished and (not self._has_gaps or is_reading_stores)

    async def finish(self, client: TxnSearchClient) -> bool | None:
        """Take all remaining steps, but give up at a region that cannot be read."""
        while self.can_conclude:
            await self.step(client)
        return self.is_present

    async def step(self, client: TxnSearchClient, *, may_retry: bool = True) -> None:
        is_outdated = not self._unread_stores and environment.monotonic() - self._stores_read_at > METRICS_LIFETIME_S
        if self._next_key and (self._unread_stores is None or is_outdated):
            self._unread_stores, self._stores_read_at = [], environment.monotonic()
            with suppress(CallFailed):
                self._unread_stores, regions = await client.list_leading_stores()
                self._may_skip_scan = sum(store.leader_count for store in self._unread_stores) >= regions
        if stores := self._unread_stores:
            await self._read_stores(client, stores)
        else:
            await self._scan_regions(client, RETRY_PAUSES_S if may_retry else RETRY_PAUSES_S[:1])

    async def _read_stores(self, client: TxnSearchClient, unread: list[ObservedStore]) -> None:
        batch = unread[:STORES_PER_STEP]
        results = [_has_write_keys(page) for page in await asyncio.gather(*map(client.read_metrics, batch))]
        self._unread_stores, self._stores_read_at = unread[STORES_PER_STEP:], environment.monotonic()
        self._empty_stores -= {store.store_id for store in batch}
        self._empty_stores |= {store.store_id for store, result in zip(batch, results, strict=True) if result is False}
        self._may_skip_scan &= set(results) == {False}
        if self.was_empty and any(results):
            self.is_finished, self.is_present = True, True
        elif not self._unread_stores and self._may_skip_scan:
            self.is_finished, self.is_present, self.was_empty = True, False, True

    async def _scan_regions(self, client: TxnSearchClient, pauses_s: Sequence[float]) -> None:
        gives_up_at, start, end = environment.monotonic() + client.timeout_s, self._next_key, self._next_key
        result = None
        for pause_s in pauses_s:
            await asyncio.sleep(pause_s)
            with suppress(CallFailed):
                result, end = await self._scan_batch(client, start)
            if result is not None or environment.monotonic() >= gives_up_at:
                break
        self._next_key = end
        self._has_gaps |= result is None
        if result or client.keeps_raw_keys_apart:
            self.is_finished, self.is_present = True, bool(result)
        elif not end:
            self.is_finished, self.is_present = True, None if self._has_gaps else False

    async def _scan_batch(self, client: TxnSearchClient, start: bytes) -> tuple[bool | None, bytes]:
        """Return whether the next regions hold a commit record (None if unknown), and the key at which they end."""
        listed = await client.list_regions(start)
        self.listed_regions += len(listed)
        ends = [start, *(one.region.end_key for one in listed)]
        has_hole = any(one.region.start_key > end for one, end in zip(listed, ends, strict=False))
        unchecked = (one for one in listed if one.leader.store_id not in self._empty_stores)
        results = await asyncio.gather(*map(client.has_commit_record, unchecked))
        return any(results) or (None if has_hole or None in results else False), ends[-1]


def _has_write_keys(metrics: bytes) -> bool | None:
    """Return whether a store's `write` column family has keys, or None if its metrics do not tell.

    Deletions can bring RocksDB's estimate down to zero while keys remain, so zero counts only if there are no files.
    """
    gauges = _WRITE_GAUGE.findall(metrics)
    non_zero = {name for name, value in gauges if value != b"0"}
    if _KEY_COUNT in non_zero:
        return True
    return False if _KEY_COUNT in dict(gauges) and not non_zero else None


def _is_versioned_key(stored: bytes) -> bool:
    try:
        return len(keys.decode(stored)[1]) == TIMESTAMP_BYTES
    except keys.BadKey:
        return False
