"""Find a cluster's API version by one read of a key that the caller will use, and switch its client to it.

A store reports a wrong version only as the text of an error. With version 2 the default keyspace is used.
"""

from __future__ import annotations

from drillyard.clients.raw_keys import KeyspaceKeys, RawKeys
from drillyard.clients.region_requests import NotDone, RegionRequests
from drillyard.clients.tikv import NEEDS_KEYSPACE, NO_TRANSACTIONS, OTHER_API, kind_of_text
from drillyard.wire import kvrpcpb

_TXN_SPACE = b"x\0\0\0"


async def negotiate_raw(requests: RegionRequests, key: bytes, until: float) -> RawKeys:
    """The form of RawKV's keys on this cluster."""
    answer = await requests.ask(key, "raw_get", kvrpcpb.RawGetRequest(key=key), until)
    if kind_of_text(answer.error) != OTHER_API:
        return RawKeys()
    requests.use_api_v2()
    return KeyspaceKeys()


async def negotiate_transactions(requests: RegionRequests, key: bytes, until: float) -> bytes:
    """The prefix of transactional keys on this cluster. Raises `NotDone` if it has no transactions."""
    answer = await requests.ask(key, "get", kvrpcpb.GetRequest(key=key, version=1), until)
    kind = kind_of_text(answer.error.abort)
    if kind == NO_TRANSACTIONS:
        raise NotDone(kind, "a cluster of API version 1 with storage.enable-ttl has no transactions")
    if kind != NEEDS_KEYSPACE:
        return b""
    requests.use_api_v2()
    return _TXN_SPACE
