"""Runs the probes for each health check.

Members are probed concurrently, each with a timeout. A failed probe produces a reading with a failure instead of
raising an exception. A hung member delays an observation only once. Requests for the PD leader go to the member that
the PD members report as their leader.

The data path probe writes, reads back and deletes one key under a reserved prefix at the end of the key space. A
prober always uses the same key, so it leaves at most one small key behind if it is killed. If writes are not allowed,
it only reads that key.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Coroutine, Mapping
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

from drillyard.clients import bodies, calls
from drillyard.clients.calls import CallFailed, Dial
from drillyard.clients.http import HttpClient
from drillyard.clients.pd import PdClient
from drillyard.clients.pd_api import PdApi
from drillyard.clients.tikv import AttemptResult, CallResult, RawClient
from drillyard.model.member import DeployedMember
from drillyard.model.observation import (
    REGION_CHECKS,
    Answer,
    CountSeen,
    DataPathSeen,
    Failure,
    Observation,
    PdMemberSeen,
    PdMembersSeen,
    PeerRole,
    Probe,
    Reading,
    RegionsSeen,
    SelfSeen,
    Started,
    StoresSeen,
    TimestampsSeen,
)
from drillyard.model.topology import Role, safe_name
from drillyard.probes.leaders import MOST_REGIONS, LeaderProbe, region_page
from drillyard.probes.links import LinkProbe
from drillyard.probes.readings import HANGS, check_running, read, step_result
from drillyard.probes.space import SpaceProbe
from drillyard.system import environment
from drillyard.wire.keys import PROBE_PREFIX

MANY_MEMBERS = 16  # with several connections per member, larger clusters can exceed a limit of 256 open files
MOST_REGIONS_NAMED = 5
WRITE_PATIENCES = 4  # timeout for a write and its reads, as a multiple of the request timeout
HANGING_WRITE_S = 1.0  # maximum write timeout when a member is known to hang
FORLORN_S = 0.3  # timeout for deleting the probe key from a hung store
NO_LEADER = "no PD member reports a leader"
AskPd = Callable[[str], Awaitable[Answer]]  # queries the PD member with the given name


class Prober:
    """Probes one cluster.

    `nonce` makes the probe key unique, `now` timestamps the readings, and `dial` determines how to connect to the
    members' addresses.
    """

    def __init__(
        self,
        started: Started,
        now: Callable[[], float],
        nonce: bytes,
        *,
        timeout_s: float = 0.5,
        dial: Dial = calls.directly,
    ) -> None:
        if len(started.members) > MANY_MEMBERS:
            environment.raise_open_files_limit()
        self._started = started
        self._read = partial(read, now)
        self._timeout_s = timeout_s
        pds = started.of_role(Role.PD)
        self._pds = {member.name: PdClient(member.name, member.address, dial) for member in pds}
        self._apis = {member.name: PdApi.of_member(member.address, dial, timeout_s) for member in pds}
        stores = started.of_role(Role.TIKV)
        self._statuses = {member.name: HttpClient(member.status_address, dial) for member in stores}
        self._raw = RawClient([member.address for member in pds], timeout_s=WRITE_PATIENCES * timeout_s, dial=dial)
        self._leaders = LeaderProbe(self._statuses, now, nonce, 2 * timeout_s, dial)
        self._links = LinkProbe(self._apis, now, timeout_s, dial)
        self._space = SpaceProbe(self._statuses, now, 2 * timeout_s)
        self._page: list[Any] = []  # latest first page of PD's region list, kept because readings omit key ranges
        self._key = PROBE_PREFIX + nonce
        self._versions: dict[str, tuple[str, str]] = {}
        self._writes = 0
        self._is_key_left = False
        self._is_store_hanging = False

    async def close(self) -> None:
        """Try to delete the probe key if an interrupted probe may have left it behind, then close all connections."""
        if self._is_key_left:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(FORLORN_S if self._is_store_hanging else self._timeout_s):
                    await self._raw.delete(self._key)
        self._raw.close()
        self._leaders.close()
        self._links.close()
        for name, pd in self._pds.items():
            pd.close()
            self._apis[name].close()
        for status in self._statuses.values():
            status.close()

    # ---- Probes for each health check ----

    async def pd_quorum(self, seen: Observation) -> tuple[Reading, ...]:
        asked = (
            (Probe.PD_MEMBERS, self._members_of),
            (Probe.PD_SELF, self._own_health_of),
            (Probe.PD_HEALTH, self._health_by),
        )
        return await _all(
            [
                self._read(name, probe, partial(_if_running, seen, name, ask))
                for name in self._pds
                for probe, ask in asked
            ]
        )

    async def own_words(self, seen: Observation) -> tuple[Reading, ...]:
        """Probe all PD members and every store's status endpoint concurrently."""
        pds, stores = await asyncio.gather(self.pd_quorum(seen), _all(self._stores_themselves(seen)))
        return *pds, *stores

    async def timestamps(self, seen: Observation) -> tuple[Reading, ...]:
        return await _all(self._by_leader(seen, {Probe.TIMESTAMPS: partial(self._timestamps_of, _cluster_id(seen))}))

    async def stores_up(self, seen: Observation) -> tuple[Reading, ...]:
        """Fetch PD's store list, and the status of each store that has not been probed yet."""
        return await _all([*self._by_leader(seen, {Probe.STORES: self._stores_by}), *self._stores_themselves(seen)])

    def _stores_themselves(self, seen: Observation) -> list[Coroutine[Any, Any, Reading]]:
        return [
            self._read(member, Probe.STORE_SELF, partial(_if_running, seen, member, self._status_of))
            for member in self._statuses
            if seen.reading(Probe.STORE_SELF, member) is None
        ]

    async def replicated(self, seen: Observation) -> tuple[Reading, ...]:
        tiflash = {store.store_id for store in (seen.answer_once(Probe.STORES, StoresSeen) or StoresSeen(())).tiflash}
        counts: dict[Probe, AskPd] = {check: partial(self._region_check_by, check, tiflash) for check in REGION_CHECKS}
        if tiflash:
            counts[Probe.LEARNER_PEER] = partial(self._learners_by, seen)
        asked = {Probe.REGION_COUNT: self._region_count_by, Probe.MAX_REPLICAS: self._max_replicas_by, **counts}
        return await _all(self._by_leader(seen, asked))

    async def data_path(self, seen: Observation) -> tuple[Reading, ...]:
        """Write, read and delete the probe key, and run the replica probes with one write per leader store."""
        key, replicas = await asyncio.gather(
            self._read("", Probe.DATA_PATH, partial(self._key_round_trip, seen)),
            self.replicas(seen, self._write_s(seen) if self._started.may_write else None),
        )
        return key, *replicas

    # ---- Probes for failure tolerance ----

    async def replicas(self, seen: Observation, write_s: float | None = None) -> tuple[Reading, ...]:
        """Fetch the regions, then probe replication progress, links and free space.

        If the region list is truncated, PD's counters are fetched to cover the rest. Nothing is written if `write_s`
        is None.
        """
        (regions,) = await _all(self._by_leader(seen, {Probe.REGIONS: self._regions_by}))
        seen = seen.with_readings([regions])
        is_cut = isinstance(regions.answer, RegionsSeen) and not regions.answer.is_complete
        counts = await self.replicated(seen) if is_cut and not seen.once(Probe.REGION_COUNT) else ()
        leaders, others = await asyncio.gather(self._at_leaders(seen, regions, write_s), self.links_and_space(seen))
        return *counts, *leaders, *others

    async def _at_leaders(self, seen: Observation, regions: Reading, write_s: float | None) -> list[Reading]:
        """Return the `regions` reading and the leader probe readings.

        If a follow-up request to PD fails, only the `regions` reading is returned, marked as failed.
        """
        if regions.failure is not None:
            return [regions]
        try:
            return [regions, *await self._leaders.readings(seen, self._apis[regions.member], self._page, write_s)]
        except CallFailed as failed:
            return [replace(regions, answer=None, failure=Failure(failed.kind, failed.text))]

    async def links_and_space(self, seen: Observation) -> tuple[Reading, ...]:
        links, space = await asyncio.gather(self._links.readings(seen, self._leader(seen)), self._space.readings(seen))
        return *links, *space

    async def pd_voices(self, seen: Observation) -> tuple[Reading, ...]:
        """Query each PD member for its member list and its own health, skipping stopped and paused members."""
        asked = ((Probe.PD_MEMBERS, self._view_of), (Probe.PD_SELF, self._own_health_of))
        return await _all(
            [
                self._read(name, probe, partial(ask, name))
                for name in self._pds
                if _may_answer(seen, name)
                for probe, ask in asked
            ]
        )

    async def stores_and_regions(self, seen: Observation) -> tuple[Reading, ...]:
        return await _all(self._by_leader(seen, {Probe.STORES: self._stores_by, Probe.REGIONS: self._regions_by}))

    def _by_leader(self, seen: Observation, questions: Mapping[Probe, AskPd]) -> list[Coroutine[Any, Any, Reading]]:
        """Return coroutines that query the PD leader. They fail immediately if it already hung in this observation."""
        name = self._leader(seen)
        own = seen.reading(Probe.PD_MEMBERS, name)

        async def answer(ask: AskPd) -> Answer:
            if not name:
                raise CallFailed(calls.NO_LEADER, NO_LEADER)
            if own is not None and own.failure is not None and own.failure.kind in HANGS:
                raise CallFailed(own.failure.kind, own.failure.text)
            return await ask(name)

        return [self._read(name, probe, partial(answer, ask)) for probe, ask in questions.items()]

    def _leader(self, seen: Observation) -> str:
        """Return the leader that most PD members report, or an empty string if none reports a leader."""
        named = [
            view.leader
            for name in self._pds
            if (view := seen.answer(Probe.PD_MEMBERS, name, PdMembersSeen)) is not None and view.leader in self._pds
        ]
        return max(named, key=named.count) if named else ""

    # ---- Individual requests ----

    async def _members_of(self, pd: str) -> Answer:
        ends_at = asyncio.get_running_loop().time() + self._timeout_s
        view = await self._view_of(pd)
        if view.leader and any(member.name not in self._versions for member in view.members):
            # versions are informational and do not affect health
            with contextlib.suppress(CallFailed, TimeoutError):
                async with asyncio.timeout_at(ends_at):  # a real PD only reports versions over HTTP
                    members = await self._apis[pd].members()
                    self._versions = {
                        safe_name(one.name): (one.version, one.git_hash) for one in members if one.version
                    }
        listed = []
        for member in view.members:
            version, git_hash = self._versions.get(member.name, (member.version, member.git_hash))
            listed.append(replace(member, version=version, git_hash=git_hash))
        return replace(view, members=tuple(listed))

    async def _view_of(self, pd: str) -> PdMembersSeen:
        view = await self._pds[pd].members(timeout_s=self._timeout_s)
        listed = (
            PdMemberSeen(safe_name(m.name), tuple(m.client_urls), m.binary_version, m.git_hash) for m in view.members
        )
        return PdMembersSeen(view.header.cluster_id, safe_name(view.leader.name), tuple(listed))

    async def _own_health_of(self, pd: str) -> Answer:
        client = self._pds[pd]
        answer = await client.own_health(timeout_s=self._timeout_s)
        if answer.status == 404:
            raise CallFailed(calls.STATUS, f"{client.address} has no /health (HTTP 404)")
        healthy = answer.status == 200 and str(bodies.field(answer.json(), "health")).lower() == "true"
        return SelfSeen(healthy, "" if healthy else f"HTTP {answer.status}: {answer.text}")

    async def _health_by(self, pd: str) -> Answer:
        return await self._apis[pd].health()

    async def _timestamps_of(self, cluster_id: int, pd: str) -> Answer:
        first, second = await self._pds[pd].timestamps(cluster_id, 2, timeout_s=self._timeout_s)
        return TimestampsSeen(first, second)

    async def _stores_by(self, pd: str) -> Answer:
        stores = await self._apis[pd].stores()
        return StoresSeen(*(tuple(one for one in stores if one.is_tiflash is wanted) for wanted in (False, True)))

    async def _status_of(self, store: str) -> Answer:
        answer = await self._statuses[store].get("/status", timeout_s=self._timeout_s)
        return SelfSeen(answer.status == 200, "" if answer.status == 200 else f"HTTP {answer.status}: {answer.text}")

    async def _region_count_by(self, pd: str) -> Answer:
        return CountSeen(await self._apis[pd].region_count())

    async def _max_replicas_by(self, pd: str) -> Answer:
        return CountSeen(await self._apis[pd].max_replicas())

    async def _region_check_by(self, check: Probe, tiflash: set[int], pd: str) -> Answer:
        ignored = tiflash if check in (Probe.PENDING_PEER, Probe.DOWN_PEER) else ()
        return await self._apis[pd].region_check(check.value, MOST_REGIONS_NAMED, ignored)

    async def _learners_by(self, seen: Observation, pd: str) -> Answer:
        """Count the regions on the first page that have a learner on a TiKV store.

        PD's own learner check cannot be used, because it includes every region that has a TiFlash replica.
        """
        names = seen.store_names()
        found = [
            region.region_id
            for region in map(bodies.region, await region_page(self._apis[pd]))
            if any(peer.role is PeerRole.LEARNER and peer.store_id in names for peer in region.peers)
        ]
        return CountSeen(len(found), tuple(found[:MOST_REGIONS_NAMED]))

    async def _regions_by(self, pd: str) -> Answer:
        self._page = await region_page(self._apis[pd])
        regions = tuple(bodies.region(entry) for entry in self._page[:MOST_REGIONS])
        return RegionsSeen(regions, is_complete=len(self._page) <= MOST_REGIONS)

    # ---- Data path ----

    def _write_s(self, seen: Observation) -> float:
        """Return the write timeout.

        It allows extra time for elections and queueing, unless a member is known to hang.
        """
        is_hanging = any(one.failure is not None and one.failure.kind in HANGS for one in seen.readings)
        return min(self._timeout_s, HANGING_WRITE_S) if is_hanging else self._timeout_s * WRITE_PATIENCES

    async def _key_round_trip(self, seen: Observation) -> Answer:
        """Write, read back and delete the probe key, with one deadline for all steps."""
        # no cached route, and no PD leader to query
        if not self._raw.store_of(self._key) and not self._leader(seen):
            raise CallFailed(calls.NO_LEADER, NO_LEADER)
        patience_s = self._write_s(seen)
        ends_at = asyncio.get_running_loop().time() + patience_s
        self._writes += 1
        value = b"%d" % self._writes
        self._is_key_left, self._is_store_hanging = self._started.may_write, False
        outcome = CallResult(AttemptResult.OK)
        for step in self._steps(value):
            try:
                async with asyncio.timeout_at(ends_at):
                    outcome = await step.take()
            except TimeoutError:
                reason, leader = f"no response within {patience_s * 1000:.0f} ms", self._raw.store_of(self._key)
                outcome = CallResult(AttemptResult.UNKNOWN, store=leader, kind=calls.TIMED_OUT, reason=reason)
                self._is_store_hanging = True
            store = self._started.name_at(outcome.store)
            if not outcome.is_ok:
                return step_result(outcome, step.name, store)
            if step.is_read and outcome.value != step.expected:
                wrong = f"expected {step.expected!r}, got {outcome.value!r}"
                return DataPathSeen(outcome.region_id, store, step.name, wrong)
        self._is_key_left = False
        return DataPathSeen(outcome.region_id, self._started.name_at(outcome.store))

    def _steps(self, value: bytes) -> tuple[_Step, ...]:
        get = partial(self._raw.get, self._key)
        if not self._started.may_write:
            return (_Step("read", get, is_read=True),)
        return (
            _Step("write", partial(self._raw.put, self._key, value)),
            _Step("read back", get, is_read=True, expected=value),
            _Step("delete", partial(self._raw.delete, self._key)),
            _Step("read after the delete", get, is_read=True),
        )


@dataclass(frozen=True, slots=True)
class _Step:
    """One request in the data path probe. A read must return `expected`."""

    name: str
    take: Callable[[], Awaitable[CallResult]]
    is_read: bool = False
    expected: bytes | None = None


async def _all(questions: list[Coroutine[Any, Any, Reading]]) -> tuple[Reading, ...]:
    return tuple(await asyncio.gather(*questions))


async def _if_running(seen: Observation, member: str, ask: Callable[[str], Awaitable[Answer]]) -> Answer:
    check_running(seen, member)
    return await ask(member)


def _may_answer(seen: Observation, member: str) -> bool:
    process = seen.answer(Probe.PROCESS, member, DeployedMember)
    return process is None or (process.running and not process.paused)


def _cluster_id(seen: Observation) -> int:
    """Return the cluster ID that a PD member reported, or 0 if none responded."""
    views = (seen.answer(Probe.PD_MEMBERS, member.name, PdMembersSeen) for member in seen.started.of_role(Role.PD))
    return next((view.cluster_id for view in views if view is not None), 0)
