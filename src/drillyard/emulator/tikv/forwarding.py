"""Proxies requests to another store for clients that cannot reach that store directly.

The client puts the target's address in the request metadata, and receives the target's response or error status
unchanged. client-java enables forwarding by default, and treats any response as proof that the route works.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Mapping
from typing import Any

from drillyard.wire.method import Kind, Method
from drillyard.wire.rpc import Channel, Handler, RpcError, ServerStream, Status

FORWARDED_HOST_HEADER = "tikv-forwarded-host"
KEEPALIVE_S = 10.0


class RequestForwarder:
    def __init__(self) -> None:
        self._channels: dict[str, Channel] = {}

    def handler(self, method: Method[Any, Any], metadata: Mapping[str, str]) -> Handler | None:
        """Return a handler that forwards the request, or None if the request is meant for this store."""
        address = metadata.get(FORWARDED_HOST_HEADER)
        if not address:
            return None

        async def unary(request: Any) -> Any:
            return await self._channel(address).unary(method, request)

        async def stream(requests: ServerStream[Any, Any]) -> None:
            await _proxy_stream(requests, self._channel(address), method)

        return unary if method.kind is Kind.UNARY else stream

    def _channel(self, address: str) -> Channel:
        channel = self._channels.get(address)
        if channel is None:
            host, _, port = address.rpartition(":")
            if not host or not port.isdecimal():
                raise RpcError(Status.UNAVAILABLE, f"{address!r} is not host:port")
            channel = self._channels[address] = Channel(host.strip("[]"), int(port), keepalive_s=KEEPALIVE_S)
        return channel

    def close(self) -> None:
        for channel in self._channels.values():
            channel.close()


async def _proxy_stream(requests: ServerStream[Any, Any], channel: Channel, method: Method[Any, Any]) -> None:
    async with channel.open(method) as onward:
        requests.send_headers()

        async def send() -> None:
            async for request in requests:
                await onward.send(request)
            await onward.end()

        sending = asyncio.create_task(send())
        try:
            async for answer in onward:
                await requests.send(answer)
        finally:
            sending.cancel()
            with contextlib.suppress(asyncio.CancelledError, RpcError):
                await sending
