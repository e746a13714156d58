"""The questions of one observation, gate by gate.

Rules: all members are asked at the same time, each for itself, each with a bounded time; a question that gets no answer
becomes a reading with a failure and never an exception. A member that hangs is waited for once per observation.
Questions that only the PD leader answers go to the member that the PD members themselves name as leader. The data-path
question writes, reads back and deletes one key of a reserved prefix at the end of the key space, always the same key
for one prober, so that even a prober that is killed leaves at most one small key behind. Where nothing may
be written, it only reads that key.

Not here: when to ask, and what the answers mean.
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

MANY_MEMBERS = 16  # each takes several connections, so more than this can exceed a limit of 256 open files
MOST_REGIONS_NAMED = 5
WRITE_PATIENCES = 4  # a write and its reads may take as long as so many answers
HANGING_WRITE_S = 1.0  # but no longer than this when somebody hangs
FORLORN_S = 0.3  # for the deletion of a key whose store hangs
NO_LEADER = "no PD member names a leader to ask"
AskPd = Callable[[str], Awaitable[Answer]]  # asks the PD member of this name


class Prober:
    """Asks one started cluster. `nonce` makes its probe key its own; `now` is the clock for the readings; `dial` says
    where the members' addresses are reached."""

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
        self._page: list[Any] = []  # the first regions as PD listed them last; readings hold no keys
        self._key = PROBE_PREFIX + nonce
        self._versions: dict[str, tuple[str, str]] = {}
        self._writes = 0
        self._is_key_left = False
        self._is_store_hanging = False

    async def close(self) -> None:
        """End every connection; a probe key that a cut-short probe may have left is deleted first, if that can be."""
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

    # --- the questions, by gate --------------------------------------------------------------------------------------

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
        """The answers of PD's members, and of every store about itself, asked at the same time."""
        pds, stores = await asyncio.gather(self.pd_quorum(seen), _all(self._stores_themselves(seen)))
        return *pds, *stores

    async def timestamps(self, seen: Observation) -> tuple[Reading, ...]:
        return await _all(self._by_leader(seen, {Probe.TIMESTAMPS: partial(self._timestamps_of, _cluster_id(seen))}))

    async def stores_up(self, seen: Observation) -> tuple[Reading, ...]:
        """PD's word about the stores, and their own, unless they were asked before."""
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
        """The probe key's round trip, and `replicas` with a write at each leader."""
        key, replicas = await asyncio.gather(
            self._read("", Probe.DATA_PATH, partial(self._key_round_trip, seen)),
            self.replicas(seen, self._write_s(seen) if self._started.may_write else None),
        )
        return key, *replicas

    # --- the questions of survivability ------------------------------------------------------------------------------

    async def replicas(self, seen: Observation, write_s: float | None = None) -> tuple[Reading, ...]:
        """The regions, and what PD does not know of them. PD's counts stand for the regions that are not read.
        Without `write_s` nothing is written."""
        (regions,) = await _all(self._by_leader(seen, {Probe.REGIONS: self._regions_by}))
        seen = seen.with_readings([regions])
        is_cut = isinstance(regions.answer, RegionsSeen) and not regions.answer.is_complete
        counts = await self.replicated(seen) if is_cut and not seen.once(Probe.REGION_COUNT) else ()
        leaders, others = await asyncio.gather(self._at_leaders(seen, regions, write_s), self.links_and_space(seen))
        return *counts, *leaders, *others

    async def _at_leaders(self, seen: Observation, regions: Reading, write_s: float | None) -> list[Reading]:
        """With the reading of the regions, which fails when PD does not answer a later question about them."""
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
        """The members of PD, and which of them answer, each in its own words. One that is known not to run, or to be
        paused, is not asked."""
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
        """Questions to PD's leader. One that hung in this observation is not asked."""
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
        """The PD member that most of those that answered name as leader; empty when none does."""
        named = [
            view.leader
            for name in self._pds
            if (view := seen.answer(Probe.PD_MEMBERS, name, PdMembersSeen)) is not None and view.leader in self._pds
        ]
        return max(named, key=named.count) if named else ""

    # --- one answer each ---------------------------------------------------------------------------------------------

    async def _members_of(self, pd: str) -> Answer:
        ends_at = asyncio.get_running_loop().time() + self._timeout_s
        view = await self._view_of(pd)
        if view.leader and any(member.name not in self._versions for member in view.members):
            with contextlib.suppress(CallFailed, TimeoutError):  # a version is worth knowing, and proves nothing
                async with asyncio.timeout_at(ends_at):  # a real PD has them over HTTP only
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
        """Among the first regions. PD's own list has every region with a copy on TiFlash."""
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

    # --- the data path -----------------------------------------------------------------------------------------------

    def _write_s(self, seen: Observation) -> float:
        """Elections and full queues delay a write, so it has more time than a question; but not when a member hangs."""
        is_hanging = any(one.failure is not None and one.failure.kind in HANGS for one in seen.readings)
        return min(self._timeout_s, HANGING_WRITE_S) if is_hanging else self._timeout_s * WRITE_PATIENCES

    async def _key_round_trip(self, seen: Observation) -> Answer:
        """All steps share one deadline."""
        if not self._raw.store_of(self._key) and not self._leader(seen):  # nobody else can say where the key belongs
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
                reason, leader = f"no answer within {patience_s * 1000:.0f} ms", self._raw.store_of(self._key)
                outcome = CallResult(AttemptResult.UNKNOWN, store=leader, kind=calls.TIMED_OUT, reason=reason)
                self._is_store_hanging = True
            store = self._started.name_at(outcome.store)
            if not outcome.is_ok:
                return step_result(outcome, step.name, store)
            if step.is_read and outcome.value != step.expected:
                wrong = f"wanted {step.expected!r}, got {outcome.value!r}"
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
    """One call of the data path; a read must find `expected`."""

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
    """The cluster id that a PD member gave; 0 when none did."""
    views = (seen.answer(Probe.PD_MEMBERS, member.name, PdMembersSeen) for member in seen.started.of_role(Role.PD))
    return next((view.cluster_id for view in views if view is not None), 0)
