"""Calls to the etcd API of PD members, whether they run as processes or on virtual time."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from drillyard.wire.etcdserverpb_services import MAINTENANCE
from drillyard.wire.rpc import Channel, RpcError

DIGITS = {"key": b"0", "range_end": b":"}  # excludes PD's own keys, which change with the leader


class Members:
    def __init__(self, ports: Sequence[int], host: str = "127.0.0.1") -> None:
        self.channels = [Channel(host, port) for port in ports]

    async def ask(self, place: int, method: Any, timeout_s: float = 20, **fields: Any) -> Any:
        return await self.channels[place].unary(method, method.request(**fields), timeout_s=timeout_s)

    async def have_same_keys(self) -> bool:
        """True if all members respond with the same revision and the same hash of their keys."""
        try:
            answers = [await self.ask(place, MAINTENANCE.HashKV) for place in range(len(self.channels))]
        except RpcError:
            return False
        return len({(each.header.revision, each.hash) for each in answers}) == 1
