"""Detect a cluster's API version and switch the client to it.

Detection takes a single read of a key that the caller is going to use. It relies on the error text, which is the only
way a store reports a version mismatch. With API version 2, the client uses the default keyspace.
"""

from __future__ import annotations

from drillyard.clients.raw_keys import KeyspaceKeys, RawKeys
from drillyard.clients.region_requests import NotDone, RegionRequests
from drillyard.clients.tikv import NEEDS_KEYSPACE, NO_TRANSACTIONS, OTHER_API, kind_of_text
from drillyard.wire import kvrpcpb

_TXN_SPACE = b"x\0\0\0"


async def negotiate_raw(requests: RegionRequests, key: bytes, until: float) -> RawKeys:
    """Detect the API version and return the matching RawKV key codec."""
    answer = await requests.ask(key, "raw_get", kvrpcpb.RawGetRequest(key=key), until)
    if kind_of_text(answer.error) != OTHER_API:
        return RawKeys()
    requests.use_api_v2()
    return KeyspaceKeys()


async def negotiate_transactions(requests: RegionRequests, key: bytes, until: float) -> bytes:
    """Detect the API version and return the prefix for transactional keys.

    Raises `NotDone` if the cluster does not support transactions.
    """
    answer = await requests.ask(key, "get", kvrpcpb.GetRequest(key=key, version=1), until)
    kind = kind_of_text(answer.error.abort)
    if kind == NO_TRANSACTIONS:
        raise NotDone(kind, "API version 1 with storage.enable-ttl does not support transactions")
    if kind != NEEDS_KEYSPACE:
        return b""
    requests.use_api_v2()
    return _TXN_SPACE
