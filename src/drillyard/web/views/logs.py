"""Searches the end of the members' logs."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Sequence
from typing import Any

from drillyard.access import ClusterAccess
from drillyard.errors import DrillyardError
from drillyard.health.log_lines import parse_log_time
from drillyard.model.member import DeployedMember
from drillyard.operations import status
from drillyard.operations.host_status import require_host_reachable
from drillyard.operations.served_logs import PolledLog, unreadable_log_error

SEARCHED_LINES, SHOWN_LINES, MAX_MEMBERS = 5000, 300, 16
SEARCH_INTERVAL_S = 15.0  # between two searches on an attached member, however often the views ask
LEVELS = ("debug", "info", "warn", "error", "fatal")
_PREFIX = re.compile(r"\[(\d{4}/[^]]+)\] \[([A-Z]+)\] ")


class LogReader:
    """Reads the end of a member's log. For attached members, it keeps the lines of those that were viewed last."""

    def __init__(self, cluster: ClusterAccess) -> None:
        self._cluster = cluster
        self._polled: dict[str, PolledLog] = {}

    async def read(self, member: DeployedMember) -> tuple[Sequence[str], str]:
        """Return the lines, and what went wrong, if anything did."""
        if member.serves_its_log and not member.running:
            known = self._polled[member.name].lines if member.name in self._polled else ()
            return tuple(map(status.without_escape_codes, known)), str(unreadable_log_error(member, "it is down"))
        if member.serves_its_log:
            log = self._polled_log(member)
            await log.poll()
            return tuple(map(status.without_escape_codes, log.lines)), str(log.failure or "")
        try:
            if not member.is_attached:
                require_host_reachable(self._cluster, member.name)
            return [line.text for line in await status.logs(self._cluster, member.name, SEARCHED_LINES)], ""
        except DrillyardError as error:
            return (), error.problem

    def _polled_log(self, member: DeployedMember) -> PolledLog:
        log = self._polled.pop(member.name, None) or PolledLog(self._cluster, member, SEARCHED_LINES, SEARCH_INTERVAL_S)
        log.member, self._polled[member.name] = member, log
        if len(self._polled) > 2 * MAX_MEMBERS:
            del self._polled[next(iter(self._polled))]
        return log


async def search_logs(reader: LogReader, members: Sequence[DeployedMember], text: str, level: str) -> dict[str, Any]:
    """Return the latest lines that contain `text` and have at least this level, newest first.

    Console output has no level or time. It passes every level, and stays next to the line before it.
    """
    hidden = LEVELS[: LEVELS.index(level)] if level in LEVELS else ()
    found, problems = list[dict[str, Any]](), []
    searched = members[:MAX_MEMBERS]
    for member, (lines, problem) in zip(searched, await asyncio.gather(*map(reader.read, searched)), strict=True):
        problems += [problem] if problem else []
        time = 0.0
        for line in lines:
            prefix = _PREFIX.match(line)
            time, own_level = (parse_log_time(line, time), prefix[2].lower()) if prefix else (time, "")
            if own_level not in hidden and text.lower() in line.lower():
                message = line[prefix.end() if prefix else 0 :]
                found.append({"time": time, "member": member.name, "level": own_level, "text": message})
    if len(members) > MAX_MEMBERS:
        problems.append(f"Only the first {MAX_MEMBERS} members were searched.")
    if len(members) > 1:
        found.sort(key=lambda line: line["time"])
    return {"lines": found[::-1][:SHOWN_LINES], "matches": len(found), "problems": list(dict.fromkeys(problems))}
