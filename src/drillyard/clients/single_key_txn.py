"""Read and write single keys in transactions, with the interface of `RawClient`: one attempt per call.

Writes use one-phase commit, so a process that is killed leaves no lock to hold back a changefeed or a log backup.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import Any

from drillyard.clients.api_versions import detect_txn_key_prefix
from drillyard.clients.calls import CallFailed, Dial
from drillyard.clients.region_requests import RequestEffect, RequestMaybeApplied, RequestNotApplied
from drillyard.clients.tikv import AttemptResult, CallResult, classify_error_text
from drillyard.clients.txn import TxnClient
from drillyard.clients.txn_locks import error_text
from drillyard.wire import kvrpcpb

LOCK_TTL_MS = 3000


class SingleKeyTxnClient:
    def __init__(self, pd_addresses: Sequence[str], *, timeout_s: float, dial: Dial) -> None:
        self._client = TxnClient(pd_addresses, timeout_s=timeout_s, dial=dial)
        self._prefix: bytes | None = None
        self._region_id, self._store = 0, ""

    def close(self) -> None:
        self._client.close()

    def cached_leader_address(self, key: bytes) -> str:
        """Return the address of the store that got the last request."""
        return self._store

    async def get(self, key: bytes) -> CallResult:
        return await self._attempt(key, self._read)

    async def put(self, key: bytes, value: bytes) -> CallResult:
        return await self._attempt(key, lambda sent: self._write(kvrpcpb.Mutation(op="Put", key=sent, value=value)))

    async def delete(self, key: bytes) -> CallResult:
        return await self._attempt(key, lambda sent: self._write(kvrpcpb.Mutation(op="Del", key=sent)))

    async def _attempt(self, key: bytes, work: Callable[[bytes], Awaitable[bytes | None]]) -> CallResult:
        try:
            if self._prefix is None:
                self._store = (await self._client.requests.find_route(key)).address
                self._prefix = await detect_txn_key_prefix(self._client.requests, key, self._client.new_deadline())
            value = await work(self._prefix + key)
        except CallFailed as failed:
            result = AttemptResult.UNKNOWN if isinstance(failed, RequestMaybeApplied) else AttemptResult.FAILED
            return CallResult(
                result, region_id=self._region_id, store=self._store, kind=failed.kind, reason=failed.text
            )
        return CallResult(AttemptResult.OK, value, region_id=self._region_id, store=self._store)

    async def _read(self, key: bytes) -> bytes | None:
        request = kvrpcpb.GetRequest(key=key, version=await self._timestamp())
        answer = await self._send(key, "get", request, RequestEffect.READ)
        return None if answer.not_found else answer.value

    async def _write(self, mutation: kvrpcpb.Mutation) -> None:
        key, start = mutation.key, await self._timestamp()
        request = kvrpcpb.PrewriteRequest(
            mutations=[mutation],
            primary_lock=key,
            start_version=start,
            min_commit_ts=start + 1,
            lock_ttl=LOCK_TTL_MS,
            txn_size=1,
            try_one_pc=True,
        )
        if not (await self._send(key, "prewrite", request, RequestEffect.WRITE)).one_pc_commit_ts:
            # The store fell back to two phases.
            commit = kvrpcpb.CommitRequest(start_version=start, keys=[key], commit_version=await self._timestamp())
            await self._send(key, "commit", commit, RequestEffect.WRITE)

    async def _timestamp(self) -> int:
        return await self._client.timestamps.get(self._client.new_deadline())

    async def _send(self, key: bytes, command: str, request: Any, effect: RequestEffect) -> Any:
        until, route = self._client.new_deadline(), await self._client.requests.find_route(key)
        self._region_id, self._store = route.region.id, route.address
        answer = await self._client.requests.send_once(route, command, request, until, effect)
        for error in answer.errors if command == "prewrite" else [answer.error]:
            if error.HasField("locked"):
                await self._client.locks.resolve([error.locked], 0, until)
            if error.ByteSize():
                raise RequestNotApplied(classify_error_text(error_text(error)), error_text(error))
        return answer
