"""Helpers shared by all probes, for recording results, limiting concurrency and skipping unavailable members."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Iterable
from contextlib import closing
from typing import Any, TypeVar

from drillyard.clients import calls
from drillyard.clients.calls import CallFailed
from drillyard.clients.tikv import DISK_FULL, AttemptResult, CallResult
from drillyard.model.member import DeployedMember
from drillyard.model.observation import (
    SILENT_STATES,
    Answer,
    Observation,
    ObservedDataPath,
    ObservedStore,
    ObservedStores,
    Probe,
    ProbeFailure,
    Reading,
    describe_failed_step,
)
from drillyard.model.topology import Role

T = TypeVar("T")

MAX_CONCURRENT_PROBES = 32  # concurrent requests per probe type; more would queue up locally and time out
HANG_FAILURES = {calls.TIMED_OUT, calls.PAUSED}
_TRANSPORT = {calls.REFUSED, calls.TIMED_OUT, calls.BROKEN, calls.STATUS, calls.MALFORMED, calls.NO_LEADER}


async def take_reading(
    now: Callable[[], float], member: str, probe: Probe, question: Callable[[], Awaitable[Answer]]
) -> Reading:
    asked_at = now()
    try:
        answer = await question()
    except CallFailed as failed:
        return Reading(member, probe, asked_at, now(), failure=ProbeFailure(failed.kind, failed.text, failed.member))
    return Reading(member, probe, asked_at, now(), answer)


async def gather_limited(questions: Iterable[Coroutine[Any, Any, T]]) -> list[T]:
    """Run the coroutines, at most `MAX_CONCURRENT_PROBES` at a time, and return their results in order."""
    asked, room = list(questions), asyncio.Semaphore(MAX_CONCURRENT_PROBES)

    async def run_limited(question: Coroutine[Any, Any, T]) -> T:
        with closing(question):
            async with room:
                return await question

    turns = asked if len(asked) <= MAX_CONCURRENT_PROBES else [run_limited(question) for question in asked]
    return await asyncio.gather(*turns)


def check_running(seen: Observation, member: str) -> None:
    """Raise `CallFailed` if the member's process is known to be stopped or paused.

    A response from a stopped member's address would come from another program, and a paused member would time out.
    """
    process = seen.answer(Probe.PROCESS, member, DeployedMember)
    if process is not None and not process.running:
        raise CallFailed(calls.NOT_RUNNING, "its process is not running")
    if process is not None and process.paused:
        raise CallFailed(calls.PAUSED, "its process is paused")


def responsive_members(seen: Observation, role: Role) -> dict[str, DeployedMember]:
    """Return the members whose health endpoint responded in this observation, keyed by name."""
    probe = Probe.PD_SELF if role is Role.PD else Probe.STORE_SELF
    own = ((member, seen.reading(probe, member.name)) for member in seen.started.members_with_role(role))
    return {member.name: member for member, reading in own if reading is not None and reading.answer is not None}


def unavailable_stores(seen: Observation) -> list[ObservedStore]:
    """Return the stores that are stopped, paused, replaced or out of contact with PD."""
    processes, names = seen.answers(Probe.PROCESS, DeployedMember), seen.store_names()
    inactive = {name for name, process in processes.items() if not process.running or process.paused}
    return [
        store
        for store in (seen.cluster_answer(Probe.STORES, ObservedStores) or ObservedStores(())).stores
        if store.store_id not in names or names[store.store_id] in inactive or store.state in SILENT_STATES
    ]


def step_result(outcome: CallResult, step: str, store: str) -> ObservedDataPath:
    """Convert the outcome of one data path step into a probe result. Raises `CallFailed` if there was no response."""
    if outcome.kind in _TRANSPORT or outcome.result is AttemptResult.UNKNOWN:
        where = f" on {store}" if store else ""
        raise CallFailed(outcome.kind, f"{describe_failed_step(step)}{where}: {outcome.reason}", store)
    if outcome.is_ok:
        return ObservedDataPath(outcome.region_id, store)
    return ObservedDataPath(outcome.region_id, store, step, outcome.reason, outcome.kind == DISK_FULL)
