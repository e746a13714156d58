"""Add the facts about their machines to the few members for which a rule needs them."""

from __future__ import annotations

import asyncio
from dataclasses import replace

from drillyard.clients.calls import Dial
from drillyard.clients.diagnostics import DiagnosticsClient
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
    return replace(survey, members=tuple(members))
