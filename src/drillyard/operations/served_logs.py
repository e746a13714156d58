"""Read and follow the logs that the members of an attached cluster serve over gRPC."""

from __future__ import annotations

import asyncio
import math
from collections import deque
from collections.abc import AsyncGenerator, Sequence

from drillyard.access import ClusterAccess
from drillyard.clients.calls import NOT_RUNNING, CallFailed
from drillyard.clients.diagnostics import CLOCK_SKEW_S, DiagnosticsClient, ServedLine, to_ms
from drillyard.errors import Misuse, NotServed
from drillyard.health.log_location import locate_log
from drillyard.model.member import DeployedMember

MAX_CONCURRENT_MEMBERS, MAX_FOLLOWED_MEMBERS = 8, 16
MAX_NEW_LINES = 100_000
MAX_SAME_TIME_LINES = 100  # read in addition at first, so that all lines of the latest millisecond are known
FOLLOW_INTERVAL_S = 3.0
REST_RATIO = 10  # a repeated search waits this many times as long as the previous one took
CUT_NOTE = "[drillyard: some lines are missing, because the search reached its size limit]"
EMPTY_NOTE = "[drillyard: no lines found in the last day; only a log file in text format can be searched]"


async def read_logs(
    cluster: ClusterAccess, members: Sequence[DeployedMember], count: int, since: float | None
) -> list[tuple[str, ...]]:
    """Return each member's last lines, or a note on why there are none. Raises NotServed if no log can be read."""
    await cluster.connect()
    slots = asyncio.Semaphore(MAX_CONCURRENT_MEMBERS)
    failures: list[NotServed] = []

    async def read(member: DeployedMember) -> tuple[str, ...]:
        try:
            if not member.running:
                raise CallFailed(NOT_RUNNING, "it is down")
            async with slots:
                found = await _client_for(cluster, member).tail(count, cluster.clock.now(), since)
        except CallFailed as failure:
            failures.append(error := unreadable_log_error(member, failure.text))
            return (f"[drillyard: {error}]",)
        if not found.entries and count and since is None:
            return (EMPTY_NOTE,)
        return (CUT_NOTE, *found.lines) if found.is_cut else found.lines

    logs = await asyncio.gather(*map(read, members))
    if failures and len(failures) == len(members):
        raise failures[0]
    return logs


async def follow_logs(cluster: ClusterAccess, members: Sequence[DeployedMember]) -> AsyncGenerator[tuple[str, str]]:
    """Yield (member, line) for each new line. A member that is down is caught up with when it returns."""
    if len(members) > MAX_FOLLOWED_MEMBERS:
        raise Misuse(f"following {len(members)} logs would make every server scan its log repeatedly", "name a member")
    await cluster.connect()
    logs = [PolledLog(cluster, member, 1, FOLLOW_INTERVAL_S) for member in members]
    await asyncio.gather(*(log.poll() for log in logs))
    while True:
        await asyncio.sleep(FOLLOW_INTERVAL_S)
        for log, lines in zip(logs, await asyncio.gather(*(log.poll() for log in logs)), strict=True):
            for line in lines:
                yield log.member.name, line


class PolledLog:
    """The last `count` lines of a log, kept up to date by searches that ask only for new lines.

    Even these scan the current log file, so they are at least `interval_s` apart, and further if they are slow.
    """

    def __init__(self, cluster: ClusterAccess, member: DeployedMember, count: int, interval_s: float) -> None:
        self.member = member
        self.lines: deque[str] = deque(maxlen=count)
        self.failure: NotServed | None = None  # of the latest search
        self._cluster = cluster
        self._count = count
        self._interval_s = interval_s
        self._due_at = -math.inf
        self._lock = asyncio.Lock()
        self._created_ms = to_ms(cluster.clock.now())
        self._is_first_poll = True
        self._newest: list[ServedLine] = []  # the known entries of the latest millisecond

    async def poll(self) -> tuple[str, ...]:
        """Search if a search is due, and return the new lines."""
        clock = self._cluster.clock
        async with self._lock:
            if (began := clock.monotonic()) < self._due_at:
                return ()
            try:
                new, self.failure = await self._search(), None
            except CallFailed as failure:
                new, self.failure = (), unreadable_log_error(self.member, failure.text)
            self._is_first_poll = False
            self._due_at = clock.monotonic() + max(self._interval_s, REST_RATIO * (clock.monotonic() - began))
        lines = tuple(entry.line for entry in new)
        self.lines.extend(lines)
        return lines

    async def _search(self) -> Sequence[ServedLine]:
        client, now = _client_for(self._cluster, self.member), self._cluster.clock.now()
        if self._is_first_poll:
            found = (await client.tail(self._count + MAX_SAME_TIME_LINES, now)).entries
        else:
            start_ms = self._newest[0].at_ms if self._newest else self._created_ms
            found = (await client.search(start_ms, to_ms(now + CLOCK_SKEW_S), MAX_NEW_LINES)).entries
        known, self._newest = self._newest, [one for one in found if one.at_ms == found[-1].at_ms] or self._newest
        return found[len(known) :] if list(found[: len(known)]) == known else found


def _client_for(cluster: ClusterAccess, member: DeployedMember) -> DiagnosticsClient:
    return DiagnosticsClient(member.address, cluster.resolve_address)


def unreadable_log_error(member: DeployedMember, why: str) -> NotServed:
    return NotServed(f"cannot search the log of {member.name}: {why}", f"read it {locate_log(member)}")
