"""An operator of rules that knows the runbook. It shows that the evidence of each drill can be reached.

Rules: it has only the actions that every operator has. A page wakes it, and it does not read the page, so it cannot
carry out a request. Each rule looks for one kind of evidence, names the cause, repairs, and returns its closing answer.
The rules are tried in order, each once.
"""

from __future__ import annotations

import asyncio

from drillyard.model.expected import Closing, weightiest
from drillyard.operators.builtin.expert import applications, ended, hosts, pd, pd_data, space, stores
from drillyard.operators.builtin.expert.view import ClusterReads, Rule
from drillyard.operators.session import OperatorSession

EVIDENCE_S = 5.0  # for the evidence to build up
RULES: tuple[Rule, ...] = tuple(
    rule for part in (pd_data, pd, ended, hosts, stores, space, applications) for rule in part.RULES
)


async def operate(session: OperatorSession) -> None:
    await session.pages_after(0)
    await asyncio.sleep(EVIDENCE_S)
    view, closings = ClusterReads(session), []
    for rule in RULES:
        if (closing := await rule(view)) is not None:
            closings.append(closing)
            await asyncio.sleep(EVIDENCE_S)
            view = ClusterReads(session)
    if not closings:
        view.name("pd-no-leader" if await pd.had_election(view) else "false-alarm")
    session.close(weightiest(Closing.NOTHING_WRONG, *closings))
