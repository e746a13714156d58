"""`search_log`: stream the lines of the member's log file that match a time range, levels and patterns.

As in the real servers, the file is scanned from its start, and the scan ends at the first line after the range. On the
standard host, lines are masked before they are matched, so that a pattern cannot probe the original text.
"""

from __future__ import annotations

import asyncio
import math
import re
from collections.abc import AsyncIterator
from contextlib import aclosing
from datetime import datetime
from functools import lru_cache
from pathlib import Path

from drillyard.emulator.host import standard_host
from drillyard.emulator.host.data_directory import Kind
from drillyard.wire import diagnosticspb as pb
from drillyard.wire.masking.log_lines import rewrite_emulated_line
from drillyard.wire.masking.text import mask_text
from drillyard.wire.rpc import RpcError, ServerStream, Status

SearchStream = ServerStream[pb.SearchLogRequest, pb.SearchLogResponse]

BATCH_LINES = {"pd": 1024, "tikv": 256}
LINES_PER_SLICE = 100  # keeps a slice of the event loop well under 10 ms
_PREFIX = re.compile(r"\[(\d{4}/\d\d/\d\d \d\d:\d\d):(\d\d)\.(\d{3}) ([+-]\d\d:\d\d)\] \[([A-Z]+)\] ")
_LEVELS = {name.upper(): number for name, number in pb.LogLevel.items()}


class LogSearch:
    """`path` is None if the member logs to stderr."""

    def __init__(self, role: Kind, path: Path | None) -> None:
        self._role = role
        self._path = path

    async def search(self, stream: SearchStream) -> None:
        if (request := await stream.recv()) is None:
            raise RpcError(Status.INTERNAL, "the request has no message")
        is_pd = self._role == "pd"
        if self._path is None and is_pd:
            raise RpcError(Status.UNKNOWN, "empty log file location configuration")
        batch: list[pb.LogMessage] = []
        # PD ignores the target, and an emulated store has no slow log.
        if self._path is not None and self._path.is_file() and (is_pd or request.target == request.Normal):
            async with aclosing(self._find(self._path, request)) as messages:  # type: ignore[type-var]
                async for message in messages:
                    batch.append(message)
                    if len(batch) == BATCH_LINES[self._role]:
                        await stream.send(pb.SearchLogResponse(messages=batch))
                        batch = []
        if batch or is_pd:
            await stream.send(pb.SearchLogResponse(messages=batch))

    async def _find(self, path: Path, request: pb.SearchLogRequest) -> AsyncIterator[pb.LogMessage]:
        patterns = _compile_patterns(request)
        at_ms, level = -1, _LEVELS["UNKNOWN"]
        with path.open(encoding="utf-8", errors="replace", newline="\n") as file:
            for number, line in enumerate(file, 1):
                if number % LINES_PER_SLICE == 0:
                    await asyncio.sleep(0)
                if prefix := _PREFIX.match(line):  # any other line continues the one before it
                    minute, seconds, milliseconds, zone, name = prefix.groups()
                    at_ms = _parse_minute_ms(minute, zone) + int(seconds + milliseconds)
                    level = _LEVELS.get(name, pb.UNKNOWN)
                if at_ms > (request.end_time or math.inf):
                    return
                has_level = level == pb.UNKNOWN or not request.levels or level in request.levels
                if at_ms < max(0, request.start_time) or not has_level:
                    continue
                text = self._mask(line.rstrip("\n"), path)[prefix.end() if prefix else 0 :]
                if text and all(pattern.search(text) for pattern in patterns):
                    yield pb.LogMessage(time=at_ms, level=level, message=text)  # type: ignore[arg-type]

    def _mask(self, line: str, path: Path) -> str:
        if not standard_host.is_active():
            return line
        cluster_directory = path.parent.parent  # only Drillyard starts members on the standard host
        return mask_text(rewrite_emulated_line(self._role, line) or "", cluster_directory)


def _compile_patterns(request: pb.SearchLogRequest) -> list[re.Pattern[str]]:
    try:
        return [re.compile(pattern) for pattern in request.patterns]
    except re.error as error:
        raise RpcError(Status.UNKNOWN, f"error parsing regexp: `{error.pattern!s}`") from None


@lru_cache(maxsize=4)
def _parse_minute_ms(minute: str, zone: str) -> int:
    return int(datetime.strptime(f"{minute} {zone}", "%Y/%m/%d %H:%M %z").timestamp()) * 1000
