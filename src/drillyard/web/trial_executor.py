"""Sends the dashboard's changes through a trial's session, so that a person is graded exactly like an agent."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from drillyard.access import ClusterAccess
from drillyard.actions.executor import ActionExecutor, Approve, OnAnswer, undo
from drillyard.actions.requests import ActionResult, Outcome, Prediction, Request
from drillyard.actions.table import all_actions
from drillyard.operators.session import OperatorSession

FINISHED = "you have finished this drill"


class TrialExecutor(ActionExecutor):
    """Reads bypass the session, because the dashboard's polling would fill the tape and use up the call budget."""

    def __init__(
        self, cluster: ClusterAccess, session: Callable[[], OperatorSession | None], on_change: OnAnswer
    ) -> None:
        super().__init__(cluster)
        self._session = session
        self._on_change = on_change

    async def predict(self, name: str, arguments: Mapping[str, Any] | None = None) -> Prediction:
        session = self._session()
        if session and name == undo.name:
            return await session.executor.predict(name, arguments)
        if refusal := session.terms.refusal(name, arguments or {}) if session else FINISHED:
            return Prediction(Request(0, name, arguments or {}, "", changes=True), refusal)
        return await super().predict(name, arguments)

    async def call(
        self,
        name: str,
        arguments: Mapping[str, Any] | None = None,
        reason: str = "",
        *,
        approve: Approve | None = None,
        on_answer: OnAnswer = lambda answer: None,
    ) -> ActionResult:
        if name in all_actions() and not all_actions()[name].changes:
            return await super().call(name, arguments, reason)
        found, session = await self.predict(name, arguments), self._session()
        if found.refusal or session is None:
            return ActionResult(found.request, Outcome.REFUSED, why=found.refusal or FINISHED)
        if found.needs_consent and not await (approve or self.approve)(found.request):
            return ActionResult(found.request, Outcome.HELD, why=found.request.cost.text)
        result = await session.call(name, arguments or {}, reason)
        self._on_change(result)
        return result
