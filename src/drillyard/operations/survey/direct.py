"""Answer a survey's queries by connecting to the cluster."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Mapping, Sequence
from contextlib import closing, suppress
from dataclasses import replace
from email.utils import parsedate_to_datetime
from functools import lru_cache
from typing import Any

import msgspec

from drillyard.access import ClusterAccess
from drillyard.clients import etcd
from drillyard.clients.old_locks import sample_old_locks
from drillyard.clients.pd import create_channel
from drillyard.clients.pd_api import parse_key_range
from drillyard.clients.timestamps import physical_ms
from drillyard.health.findings.applications import OLD_TRANSACTION_S, describe_transaction
from drillyard.health.findings.metrics import select_relevant_lines
from drillyard.health.findings.network import SLOW_LINK_S
from drillyard.health.findings.survey import SurveyedTransaction, TemporarySetting
from drillyard.inputs.documents import dotted_items
from drillyard.model.links import CLIENTS
from drillyard.model.topology import Role
from drillyard.operations.applications import list_jobs
from drillyard.operations.pd_members import timestamp_skew_s
from drillyard.operations.survey.source import LONG_TIMEOUT_S, QUERY_TIMEOUT_S, or_none
from drillyard.probes.links import measure_round_trip
from drillyard.wire import keys as codec
from drillyard.wire.rpc import Channel

MAX_LOCK_SCAN_REGIONS = 128  # up to this size, every region is scanned for locks
ROUND_TRIP_ATTEMPTS = 3  # the first attempt includes connecting, and any of them may have to wait for a CPU


class DirectSource:
    """A `SurveySource` for a connected cluster."""

    def __init__(self, cluster: ClusterAccess, lock_timeout_s: float = QUERY_TIMEOUT_S) -> None:
        self._lock_timeout_s = lock_timeout_s
        self._cluster = cluster
        self._members = {member.name: member for member in cluster.deployment.members}

    def now(self) -> float:
        return self._cluster.clock.now()

    async def pd_get(self, path: str) -> Any:
        if path.startswith("/regions"):  # too expensive to send through every PD member at once
            return await self._cluster.pd.request_once("GET", path)
        return await self._cluster.pd.read_from_any_member(path)

    async def count_regions(self, check: str) -> int:
        return (await self._cluster.pd.count_regions_in_check(check, 0)).count

    async def temporary_settings(self) -> Mapping[str, TemporarySetting]:
        found = await self._cluster.request_etcd("kv/range", etcd.prefix_range(etcd.TTL_CONFIG_PREFIX))
        texts, settings = etcd.decode_range(found, etcd.TTL_CONFIG_PREFIX), {}
        for (name, text), pair in zip(texts.items(), found.get("kvs", ()), strict=True):
            try:
                value: float | str = float(text)
            except ValueError:
                if text not in ("true", "false"):
                    continue  # PD ignores it too
                value = text
            is_store_limit = "-peer-" in name  # there may be hundreds, and each lease costs a request
            settings[name] = TemporarySetting(value, None if is_store_limit else await self._lease_left_s(pair))
        return settings

    async def _lease_left_s(self, pair: Mapping[str, Any]) -> float | None:
        lease = await or_none(self._cluster.request_etcd("lease/timetolive", {"ID": pair.get("lease", 0)}))
        return max(0.0, float(lease.get("TTL", 0))) if lease else None

    async def region_label_rules(self) -> Sequence[Mapping[str, Any]]:
        return await self._cluster.pd.request_once("GET", "/config/region-label/rules") or ()

    async def metrics(self, member: str) -> tuple[str, float | None]:
        began = self.now()
        response = await self._cluster.ask(self._members[member], "GET", "/metrics", timeout_s=LONG_TIMEOUT_S)
        date = response.header("date") if self.now() - began < QUERY_TIMEOUT_S else ""  # or the offset is too vague
        offset_s = parsedate_to_datetime(date).timestamp() - (began + self.now()) / 2 if date else None
        return select_relevant_lines(response.body), offset_s

    async def settings(self, member: str) -> Mapping[str, Any]:
        if (target := self._members[member]).role is Role.PD:
            return dict(dotted_items(await self._cluster.own_pd_config(target, QUERY_TIMEOUT_S)))
        response, settings = await self._cluster.ask(target, "GET", "/config"), dict[str, Any]()
        with suppress(msgspec.DecodeError):
            for name, section in msgspec.json.decode(response.body, type=dict[str, msgspec.Raw]).items():
                settings |= _flatten_section(name, bytes(section))
        return settings if response.status == 200 else {}

    async def round_trips(self, member: str, peers: Sequence[str]) -> Mapping[str, float | None]:
        """The store forwards a call to each peer, and the time to reach the store itself is subtracted."""
        with closing(create_channel(self._members[member].address, self._cluster.resolve_address)) as channel:
            if (near_s := await self._best_round_trip(channel, member, None)) is None:
                return {CLIENTS: None}
            times = await asyncio.gather(*(self._best_round_trip(channel, peer, near_s) for peer in peers))
        return {CLIENTS: near_s, **dict(zip(peers, times, strict=True))}

    async def _best_round_trip(self, channel: Channel, target: str, forwarder_s: float | None) -> float | None:
        times: list[float] = []
        for _ in range(ROUND_TRIP_ATTEMPTS):
            took_s = await measure_round_trip(
                channel, self._members[target], QUERY_TIMEOUT_S, is_forwarded=forwarder_s is not None, is_whole=False
            )
            if took_s is not None:
                times.append(max(0.0, took_s - (forwarder_s or 0.0)))
            if took_s is None or times[-1] < SLOW_LINK_S:
                break
        return min(times, default=None)

    async def timestamps_ahead_s(self, pd_leader: str) -> float | None:
        return await timestamp_skew_s(self._cluster, self._members[pd_leader])

    async def transactions(self, suspect_regions: Sequence[int]) -> tuple[SurveyedTransaction, ...]:
        if not all(member.running and not member.paused for member in self._members.values()):
            return ()
        async with asyncio.timeout(self._lock_timeout_s), self._cluster.txn_client(self._lock_timeout_s) as client:
            if await self._cluster.pd.region_count() <= MAX_LOCK_SCAN_REGIONS:
                regions = await self._cluster.pd.regions(MAX_LOCK_SCAN_REGIONS)
            else:
                regions = [await self.pd_get(f"/region/id/{region_id}") for region_id in suspect_regions]
            locks = await sample_old_locks(
                client, OLD_TRANSACTION_S, [parse_key_range(one)[0] for one in regions if one]
            )
            now_ms = physical_ms(await client.timestamps.get(client.new_deadline()))
        ttls: dict[int, dict[bytes, float]] = defaultdict(dict)
        for lock in locks:
            ttls[lock.lock_version][lock.key] = lock.lock_ttl / 1000
        return tuple(
            _locate(describe_transaction((now_ms - physical_ms(start)) / 1000, own.values()), list(own), regions)
            for start, own in ttls.items()
        )

    async def jobs(self) -> Sequence[Mapping[str, Any]]:
        return await list_jobs(self._cluster)


def _locate(transaction: SurveyedTransaction, keys: Sequence[bytes], regions: Sequence[Any]) -> SurveyedTransaction:
    """Add the first locked key that is in one of the regions, and that region's leader."""
    for key in sorted(map(codec.encode, keys)):
        for region in filter(None, regions):
            start, end = parse_key_range(region)
            if start <= key and (not end or key < end):
                return replace(transaction, key=key, store_id=region.get("leader", {}).get("store_id", 0))
    return transaction


@lru_cache(maxsize=128)  # most sections are the same on all stores
def _flatten_section(name: str, text: bytes) -> Mapping[str, Any]:
    return dict(dotted_items({name: msgspec.json.decode(text)}))
