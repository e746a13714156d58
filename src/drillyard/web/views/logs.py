"""Searches the end of the members' logs."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Any

from drillyard.access import ClusterAccess
from drillyard.errors import DrillyardError
from drillyard.health.log_lines import parse_log_time
from drillyard.model.member import DeployedMember
from drillyard.operations import status
from drillyard.operations.host_status import require_host_reachable

SEARCHED_LINES, SHOWN_LINES, MAX_MEMBERS = 5000, 300, 16
LEVELS = ("debug", "info", "warn", "error", "fatal")
_PREFIX = re.compile(r"\[(\d{4}/[^]]+)\] \[([A-Z]+)\] ")


async def search_logs(
    cluster: ClusterAccess, members: Sequence[DeployedMember], text: str, level: str
) -> dict[str, Any]:
    """Return the latest lines that contain `text` and have at least this level, newest first.

    Console output has no level or time. It passes every level, and stays next to the line before it.
    """
    hidden = LEVELS[: LEVELS.index(level)] if level in LEVELS else ()
    found, problems = list[dict[str, Any]](), []
    for member in members[:MAX_MEMBERS]:
        try:
            if not member.is_attached:
                require_host_reachable(cluster, member.name)
            lines = await status.logs(cluster, member.name, SEARCHED_LINES)
        except DrillyardError as error:
            problems.append(error.problem)
            continue
        time = 0.0
        for line in lines:
            prefix = _PREFIX.match(line.text)
            time, own_level = (parse_log_time(line.text, time), prefix[2].lower()) if prefix else (time, "")
            if own_level not in hidden and text.lower() in line.text.lower():
                message = line.text[prefix.end() if prefix else 0 :]
                found.append({"time": time, "member": member.name, "level": own_level, "text": message})
    if len(members) > MAX_MEMBERS:
        problems.append(f"Only the first {MAX_MEMBERS} members were searched.")
    if len(members) > 1:
        found.sort(key=lambda line: line["time"])
    return {"lines": found[::-1][:SHOWN_LINES], "matches": len(found), "problems": list(dict.fromkeys(problems))}
