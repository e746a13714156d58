"""Detect whether TiDB uses a cluster by looking for TiDB's keys in PD's embedded etcd. All queries are read-only."""

from __future__ import annotations

import asyncio
import math
from contextlib import closing
from typing import Any

from drillyard.clients import calls, etcd
from drillyard.clients.calls import CallFailed, Dial
from drillyard.clients.http import HttpClient
from drillyard.model.deployment import TidbPresence

PREFIXES = (
    "/tidb/",  # includes the schema version and the saved GC safe point, which remain while TiDB is stopped
    "/topology/tidb/",  # the TiDB servers
    "/keyspaces/tidb/",  # the same keys, for a TiDB that runs in a keyspace
)
REQUEST_TIMEOUT_S = 2.0
ELECTION_GRACE_S = 60.0  # how long an ABSENT result stays valid while no PD responds


async def detect(pd: str, dial: Dial = calls.dial_directly) -> TidbPresence:
    """Look for TiDB's keys in this PD's etcd. The result is ABSENT only if every query succeeds."""
    with closing(HttpClient(pd, dial)) as client:
        results = await asyncio.gather(*(_query(client, prefix) for prefix in PREFIXES))
    return next((one for one in (TidbPresence.PRESENT, TidbPresence.UNKNOWN) if one in results), TidbPresence.ABSENT)


async def _query(client: HttpClient, prefix: str) -> TidbPresence:
    try:
        found = await _read_range(client, {**etcd.prefix_range(prefix), "keys_only": True, "limit": 2})
        names = list(etcd.decode_range(found, ""))
        if names and not (names == [etcd.SAVED_SAFE_POINT_KEY] and await _is_own_safe_point(client)):
            return TidbPresence.PRESENT
    except CallFailed:
        return TidbPresence.UNKNOWN
    return TidbPresence.ABSENT if "header" in found else TidbPresence.UNKNOWN


async def _is_own_safe_point(client: HttpClient) -> bool:
    """True if `run-gc` saved the safe point, which clients look for under TiDB's prefix."""
    saved, own = [
        etcd.decimal_values(await _read_range(client, {"key": etcd.encode_base64(key)}))
        for key in (etcd.SAVED_SAFE_POINT_KEY, etcd.OWN_SAFE_POINT_KEY)
    ]
    return bool(own) and saved == own


async def _read_range(client: HttpClient, body: object) -> dict[str, Any]:
    answer = await client.send("POST", "/v3/kv/range", body, timeout_s=REQUEST_TIMEOUT_S)
    return etcd.parse_response(answer, client.address)


class TidbTracker:
    """Tracks whether TiDB uses a cluster, across repeated detection attempts."""

    def __init__(self) -> None:
        self.presence = TidbPresence.UNKNOWN
        self._detected_at = -math.inf

    def update(self, detected: TidbPresence | None, now: float) -> TidbPresence:
        """Record a detection result and return whether TiDB is now considered present.

        `detected` is None if no PD responded. The previous result then stays valid long enough for a PD election, so
        that `drillyard watch` can keep writing and measure the outage. This is safe because TiDB cannot start without
        PD. A PRESENT result never expires: only a successful etcd query can change it.
        """
        if detected in (TidbPresence.PRESENT, TidbPresence.ABSENT):
            self.presence, self._detected_at = detected, now
        elif self.presence is TidbPresence.ABSENT and (
            detected is not None or now - self._detected_at > ELECTION_GRACE_S
        ):
            self.presence = TidbPresence.UNKNOWN
        return self.presence
