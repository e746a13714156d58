"""A client for the Diagnostics gRPC service, through which PD and TiKV serve their logs and describe their hosts.

A search makes the server read every log file that overlaps the time range from its start, and the request has no limit
on the size of the result. Every search here therefore has a time range, a timeout and a size limit.
"""

from __future__ import annotations

import math
import re
from collections import deque
from contextlib import closing, suppress
from dataclasses import dataclass
from datetime import UTC, datetime

from drillyard.clients.calls import Dial
from drillyard.clients.pd import await_rpc, create_channel
from drillyard.model.machine import MachineDisk, MachineFacts
from drillyard.wire import diagnosticspb as pb
from drillyard.wire.diagnosticspb_services import DIAGNOSTICS
from drillyard.wire.rpc import Channel

MAX_SEARCH_BYTES = 8 << 20
SEARCH_TIMEOUT_S, INFO_TIMEOUT_S = 15.0, 2.0
TAIL_SPANS_S = (300.0, 3600.0, 86400.0)  # how far back the successive searches for the end of a log reach
MAX_NARROWINGS = 2
CLOCK_SKEW_S = 3600.0  # how far a member's clock may be ahead without hiding its newest lines
_SOURCE_LOCATION = re.compile(r"\[(?:[^\]\s]+:\d+|<unknown>)\] ")


@dataclass(frozen=True, slots=True)
class ServedLine:
    at_ms: int
    line: str  # as in the log file, except that the time is in UTC

    @property
    def at(self) -> float:
        return self.at_ms / 1000


@dataclass(frozen=True, slots=True)
class LogExcerpt:
    """Log entries, oldest first. `is_cut` means that the size limit kept some of the wanted entries out."""

    entries: tuple[ServedLine, ...] = ()
    is_cut: bool = False

    @property
    def lines(self) -> tuple[str, ...]:
        return tuple(entry.line for entry in self.entries)


class DiagnosticsClient:
    """Each call uses a connection of its own, and raises CallFailed if it fails."""

    def __init__(self, address: str, dial: Dial, search_timeout_s: float = SEARCH_TIMEOUT_S) -> None:
        self._address = address
        self._dial = dial
        self._search_timeout_s = search_timeout_s

    async def search(self, start_ms: int, end_ms: int, count: int, pattern: str = "") -> LogExcerpt:
        """Return the last `count` matching entries. If the result is cut, they are the last before the cut."""
        patterns = [pattern] if pattern else []
        request = pb.SearchLogRequest(start_time=start_ms, end_time=max(1, end_ms), patterns=patterns)
        with closing(create_channel(self._address, self._dial)) as channel:
            return await await_rpc(_receive_log(channel, request, count), self._address, self._search_timeout_s)

    async def tail(self, count: int, now: float, since: float | None = None) -> LogExcerpt:
        """Return the last `count` entries since a time, or else of the last day."""
        return await self._read_backwards(count, now, to_ms(now + CLOCK_SKEW_S), since)

    async def before(self, count: int, at_ms: int) -> LogExcerpt:
        """Return the last `count` entries of the day before a time."""
        return await self._read_backwards(count, at_ms / 1000, at_ms - 1, None)

    async def _read_backwards(self, count: int, latest: float, end_ms: int, since: float | None) -> LogExcerpt:
        """The server sends the oldest lines first, so search ever earlier ranges until there are enough lines."""
        starts = [latest - span_s for span_s in TAIL_SPANS_S]
        if since is not None:
            starts = [*(start for start in starts if start > since), since]
        entries: tuple[ServedLine, ...] = ()
        for start_ms in map(to_ms, starts):
            if (missing := count - len(entries)) <= 0:
                break
            found = await self.search(start_ms, end_ms, missing)
            if found.is_cut:
                found = await self._search_end_of_range(found, start_ms, end_ms, min(end_ms, to_ms(latest)), missing)
                return LogExcerpt(found.entries + entries, found.is_cut or len(found.entries) < missing)
            entries, end_ms = found.entries + entries, start_ms - 1
        return LogExcerpt(entries)

    async def _search_end_of_range(
        self, found: LogExcerpt, start_ms: int, end_ms: int, latest_ms: int, count: int
    ) -> LogExcerpt:
        """After a search that was cut, search as much of the range's end as should fit into the size limit."""
        for _ in range(MAX_NARROWINGS):
            if not found.is_cut or not found.entries:
                break
            cut_ms = found.entries[-1].at_ms
            start_ms = max(cut_ms, latest_ms - (cut_ms - start_ms) // 2)
            if not (later := await self.search(start_ms, end_ms, count)).entries:
                break
            found = later
        return found

    async def machine(self) -> MachineFacts:
        return parse_machine(await self._server_info(pb.HardwareInfo))

    async def host_memory_bytes(self) -> int:
        """Return the memory of the whole host, whatever limit the member has, or 0. The server samples for a second."""
        items = (await self._server_info(pb.LoadInfo)).items
        pairs = (pair for item in items if (item.tp, item.name) == ("memory", "virtual") for pair in item.pairs)
        return next((int(_parse_number(pair.value)) for pair in pairs if pair.key == "total"), 0)

    async def _server_info(self, kind: pb.ServerInfoType) -> pb.ServerInfoResponse:
        with closing(create_channel(self._address, self._dial)) as channel:
            call = channel.unary(DIAGNOSTICS.server_info, pb.ServerInfoRequest(tp=kind))
            return await await_rpc(call, self._address, INFO_TIMEOUT_S)


def to_ms(at: float) -> int:
    return max(0, int(at * 1000))


async def _receive_log(channel: Channel, request: pb.SearchLogRequest, count: int) -> LogExcerpt:
    kept: deque[pb.LogMessage] = deque(maxlen=count)
    size = 0
    async with channel.open(DIAGNOSTICS.search_log) as stream:
        await stream.send(request, end=True)
        async for response in stream:
            kept.extend(response.messages)
            if (size := size + response.ByteSize()) > MAX_SEARCH_BYTES:
                break  # cancels the call, which ends the server's scan
    return LogExcerpt(tuple(ServedLine(one.time, format_line(one)) for one in kept), size > MAX_SEARCH_BYTES)


def format_line(message: pb.LogMessage) -> str:
    """Put back the time and level that the server took off. A line that continues another one never had them."""
    if _SOURCE_LOCATION.match(message.message):
        with suppress(ValueError, OverflowError, OSError):  # an impossible time or level
            level = pb.LogLevel.Name(message.level).upper() if message.level else "FATAL"
            second = datetime.fromtimestamp(message.time // 1000, UTC)
            return f"[{second:%Y/%m/%d %H:%M:%S}.{message.time % 1000:03d} +00:00] [{level}] {message.message}"
    return message.message


def parse_machine(response: pb.ServerInfoResponse) -> MachineFacts:
    items = [(item.tp, {pair.key: pair.value for pair in item.pairs}) for item in response.items]

    def first_number(kind: str, key: str) -> float:
        return next((_parse_number(values[key]) for own, values in items if own == kind and key in values), 0.0)

    disks = tuple(
        MachineDisk(values["path"], int(_parse_number(values["total"])), int(_parse_number(values["free"])))
        for kind, values in items
        if kind == "disk" and values.keys() >= {"path", "total", "free"}
    )
    return MachineFacts(first_number("cpu", "cpu-logical-cores"), int(first_number("memory", "capacity")), disks)


def _parse_number(text: str) -> float:
    with suppress(ValueError):
        if 0 < (number := float(text)) < math.inf:
            return number
    return 0.0
