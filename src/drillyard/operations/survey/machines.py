"""Add the facts about their machines to the few members for which a rule needs them."""

from __future__ import annotations

import asyncio
from dataclasses import replace

from drillyard.clients.calls import Dial
from drillyard.clients.diagnostics import DiagnosticsClient
from drillyard.health.findings import metrics
from drillyard.health.findings.resources import do_caches_exceed, find_shared_hosts
from drillyard.health.findings.survey import Survey, SurveyedMember
from drillyard.health.previous_runs import RunEnding
from drillyard.operations.survey.source import or_none

MAX_ASKED_MEMBERS = 16


def needs_machine_facts(member: SurveyedMember) -> bool:
    """True if a rule will read `member.machine`. This must be false for a healthy member."""
    return member.previous_run is not None and member.previous_run.ending in (RunEnding.ABRUPT, RunEnding.OUT_OF_MEMORY)


async def add_machine_facts(survey: Survey, dial: Dial) -> Survey:
    asked = [one for one in survey.members if one.is_active and needs_machine_facts(one)][:MAX_ASKED_MEMBERS]
    answers = await asyncio.gather(*(or_none(DiagnosticsClient(one.address, dial).machine()) for one in asked))
    facts = {one.name: answer for one, answer in zip(asked, answers, strict=True) if answer is not None}
    members = (replace(one, machine=facts.get(one.name, one.machine)) for one in survey.members)
    shared = [pair for pair in find_shared_hosts(survey).items() if _may_be_tight(pair[1])][:MAX_ASKED_MEMBERS]
    totals = await asyncio.gather(*(or_none(_read_host_memory(stores, dial)) for _, stores in shared))
    memory = {host: total for (host, _), total in zip(shared, totals, strict=True) if total}
    return replace(survey, members=tuple(members), host_memory_bytes=memory)


def _may_be_tight(stores: list[SurveyedMember]) -> bool:
    """A host has at least as much memory as a store's limit, which is 0 here if the store is too old to report it."""
    return do_caches_exceed(stores, max(one.metrics.highest(metrics.MEMORY_QUOTA) for one in stores))


async def _read_host_memory(stores: list[SurveyedMember], dial: Dial) -> int:
    """Return 0 if a cheaper request shows that there is enough."""
    client = DiagnosticsClient(stores[0].address, dial)
    return await client.host_memory_bytes() if do_caches_exceed(stores, (await client.machine()).memory_bytes) else 0
