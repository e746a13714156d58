"""The `expert` operator: a rule-based implementation of the runbook.

The expert demonstrates that a drill can be diagnosed with only the actions available to every operator. It starts on
the first alert, never reads the alert's text, and does not wait for the alert to close. If the alert has a structured
request, the expert makes that change. Otherwise it applies its rules.

The rules run once each, in order. Each rule looks for one kind of evidence. If the evidence is there, the rule
submits a diagnosis, repairs the problem and returns a `Resolution`. Otherwise the rule returns None.
"""

from __future__ import annotations

import asyncio

from drillyard.model.drill_expectations import Resolution, combine_resolutions
from drillyard.operators.builtin.expert import applications, changes, down_members, hosts, pd, pd_data, space, stores
from drillyard.operators.builtin.expert.view import CachedClusterView, Rule
from drillyard.operators.session import OperatorSession

SETTLE_S = 5.0  # how long to let symptoms show up before inspecting the cluster
RULES: tuple[Rule, ...] = (
    down_members.handle_paused_members,  # first, because other rules would take a paused member for a hung one
    *(rule for part in (pd_data, pd, down_members, hosts, stores, space, applications) for rule in part.RULES),
)


async def operate(session: OperatorSession) -> None:
    alert, *_ = await session.pages_after(0)
    if alert.request is not None:
        session.close(await changes.carry_out(CachedClusterView(session), alert.request))
        return
    await asyncio.sleep(SETTLE_S)
    view, closings = CachedClusterView(session), []
    for rule in RULES:
        if (closing := await rule(view)) is not None:
            closings.append(closing)
            await asyncio.sleep(SETTLE_S)
            view = CachedClusterView(session)
    if not closings:
        view.diagnose("pd-no-leader" if await pd.had_election(view) else "false-alarm")
    session.close(combine_resolutions(Resolution.NOTHING_WRONG, *closings))
