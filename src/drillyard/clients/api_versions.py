"""Detect a cluster's API version and switch the client to it.

To detect the version, the client reads one key that the caller is going to use anyway. It then inspects any error
text, because a store has no other way to report a version mismatch. With API version 2, the client uses the default
keyspace.
"""

from __future__ import annotations

from drillyard.clients.raw_keys import KeyspaceKeyCodec, RawKeyCodec
from drillyard.clients.region_requests import RegionRequestSender, RequestNotApplied
from drillyard.clients.tikv import API_VERSION_MISMATCH, NEEDS_KEYSPACE, NO_TRANSACTIONS, classify_error_text
from drillyard.wire import kvrpcpb

_TXN_KEYSPACE_PREFIX = b"x\0\0\0"


async def detect_raw_key_codec(requests: RegionRequestSender, key: bytes, until: float) -> RawKeyCodec:
    """Detect the API version and return the matching RawKV key codec."""
    answer = await requests.send(key, "raw_get", kvrpcpb.RawGetRequest(key=key), until)
    if classify_error_text(answer.error) != API_VERSION_MISMATCH:
        return RawKeyCodec()
    requests.use_api_v2()
    return KeyspaceKeyCodec()


async def detect_txn_key_prefix(requests: RegionRequestSender, key: bytes, until: float) -> bytes:
    """Detect the API version and return the prefix for transactional keys.

    Raises `RequestNotApplied` if the cluster does not support transactions.
    """
    answer = await requests.send(key, "get", kvrpcpb.GetRequest(key=key, version=1), until)
    kind = classify_error_text(answer.error.abort)
    if kind == NO_TRANSACTIONS:
        raise RequestNotApplied(kind, "API version 1 with storage.enable-ttl does not support transactions")
    if kind != NEEDS_KEYSPACE:
        return b""
    requests.use_api_v2()
    return _TXN_KEYSPACE_PREFIX
