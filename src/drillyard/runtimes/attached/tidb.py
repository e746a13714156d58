"""Detect whether a cluster belongs to TiDB, by the keys that TiDB keeps in PD's etcd. Nothing is written."""

from __future__ import annotations

import asyncio
import math
from contextlib import closing

from drillyard.clients import calls, etcd
from drillyard.clients.calls import CallFailed, Dial
from drillyard.clients.http import HttpClient
from drillyard.model.deployment import TidbPresence

PREFIXES = (
    "/tidb/",  # includes the schema version and the saved GC safe point, which remain while TiDB is stopped
    "/topology/tidb/",  # the TiDB servers
    "/keyspaces/tidb/",  # the same keys, for a TiDB that runs in a keyspace
)
ANSWER_S = 2.0
ELECTION_S = 60.0  # how long "absent" stays valid while no PD answers


async def detect(pd: str, dial: Dial = calls.directly) -> TidbPresence:
    """Query the etcd in this PD. The result is ABSENT only if every query was answered."""
    with closing(HttpClient(pd, dial)) as client:
        results = await asyncio.gather(*(_query(client, prefix) for prefix in PREFIXES))
    return next((one for one in (TidbPresence.PRESENT, TidbPresence.UNKNOWN) if one in results), TidbPresence.ABSENT)


async def _query(client: HttpClient, prefix: str) -> TidbPresence:
    body = {**etcd.under(prefix), "keys_only": True, "limit": 1}
    try:
        found = etcd.result_of(await client.send("POST", "/v3/kv/range", body, timeout_s=ANSWER_S), client.address)
    except CallFailed:
        return TidbPresence.UNKNOWN
    if found.get("kvs"):
        return TidbPresence.PRESENT
    return TidbPresence.ABSENT if "header" in found else TidbPresence.UNKNOWN


class TidbTracker:
    """Combines the successive detections of one command on one cluster."""

    def __init__(self) -> None:
        self.presence = TidbPresence.UNKNOWN
        self._detected_at = -math.inf

    def update(self, detected: TidbPresence | None, now: float) -> TidbPresence:
        """`detected` is None if no PD answered. The last result then outlasts a PD election: TiDB cannot start without
        PD, and `watch` has to keep writing in order to measure the outage. Only an answer from etcd clears PRESENT."""
        if detected in (TidbPresence.PRESENT, TidbPresence.ABSENT):
            self.presence, self._detected_at = detected, now
        elif self.presence is TidbPresence.ABSENT and (detected is not None or now - self._detected_at > ELECTION_S):
            self.presence = TidbPresence.UNKNOWN
        return self.presence
