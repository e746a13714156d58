"""Executes an operator's actions on behalf of `drillyard act`, HTTP, MCP, the dashboard and the Python API.

The executor first validates the action's arguments and the target member's state. It then predicts the action's
impact (its "cost") and checks that impact against the policy. An action that changes the cluster is recorded before
it runs, and again with its outcome. Once started, such an action is completed and recorded even if the caller is
cancelled.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable, Callable, Coroutine, Mapping
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass, replace
from typing import Annotated, Any

from drillyard import compat
from drillyard.access import ClusterAccess
from drillyard.actions.cost import ActionCost
from drillyard.actions.oversized import MAX_TEXT_CHARS, shorten, shorten_call
from drillyard.actions.requests import ActionResult, Outcome, Policy, Prediction, Request
from drillyard.actions.table import Action, Call, action, action_named, actions, all_actions
from drillyard.actions.truncation import split_note
from drillyard.clients.calls import CallFailed
from drillyard.errors import DrillyardError, Misuse, RuntimeRefusal, WrongState
from drillyard.health.report import MemberRow, Report, member_state_name
from drillyard.inputs.documents import replace_surrogates
from drillyard.operations.host_status import require_host_reachable, time_out_if_host_down
from drillyard.operations.operator_view.responses import mask_error, mask_value

NO_CHANGES = "the policy allows no changes"

Approve = Callable[[Request], Awaitable[bool]]  # asks a person for consent
Record = Callable[[Request, ActionResult | None], None]  # called with None before a change, then with its result
OnAnswer = Callable[[ActionResult], None]


@action()
async def undo(
    cluster: ClusterAccess, number: Annotated[int, "action number, from the result of the action to undo"]
) -> None:
    """Undo one of your earlier actions, identified by the number in its result."""
    raise AssertionError("undo is handled by the executor and is never called directly")


def available_actions() -> tuple[Action, ...]:
    """Return every action that an executor accepts, including `undo`."""
    return *actions().values(), undo


async def deny_consent(request: Request) -> bool:
    return False


@dataclass(slots=True)
class _UndoRecord:
    read_state: Callable[[], Awaitable[object]]
    state: object  # the state immediately after the action
    calls: list[Call]


@compat.with_old_attributes
class ActionExecutor:
    """Runs one operator's actions, subject to a policy. An executor can undo only its own actions."""

    def __init__(
        self,
        cluster: ClusterAccess,
        policy: Policy = Policy.SAFE,
        approve: Approve = deny_consent,
        record: Record = lambda request, answer: None,
    ) -> None:
        self.cluster: ClusterAccess = cluster.cluster if isinstance(cluster, compat.Hands) else cluster
        self.policy = policy
        self.approve = approve
        self.record = record
        self.on_start: Callable[[Request], None] = lambda request: None  # called just before each change
        self._number = 0
        self._undoable: dict[int, _UndoRecord] = {}
        self._running: set[asyncio.Task[ActionResult]] = set()
        # Maps a request number to (member, start time, end time). An empty member name stands for all members.
        self._start_stop_intervals: dict[int, tuple[str, float, float]] = {}
        # Serialises disruptive actions, because running two at once would invalidate their cost predictions.
        self._disruption_lock = asyncio.Lock()

    async def call(
        self,
        name: str,
        arguments: Mapping[str, Any] | None = None,
        reason: str = "",
        *,
        approve: Approve | None = None,
        on_answer: OnAnswer = lambda answer: None,
    ) -> ActionResult:
        """Run an action and return its result.

        Operator mistakes never raise an exception: the result explains why the action was refused or failed.
        `approve` overrides the executor's consent callback for this call. `on_answer` receives the result even if the
        caller has been cancelled.
        """
        self._number += 1
        name, arguments = shorten_call(name, arguments or {})
        request = Request(
            self._number,
            replace_surrogates(name),
            arguments,
            replace_surrogates(str(reason)[:MAX_TEXT_CHARS]),
            _is_mutating(name),
        )
        if name == undo.name:
            return await self._run_shielded(self._undo(request, approve, on_answer))
        async with AsyncExitStack() as held:
            if self.policy is Policy.SAFE and name in all_actions() and all_actions()[name].cost is not None:
                await held.enter_async_context(self._disruption_lock)
            found = await self._evaluate_request(request)
            request = found.request
            if found.refusal:
                return self._report_result(ActionResult(request, Outcome.REFUSED, why=found.refusal), on_answer)
            if found.needs_consent and not await (approve or self.approve)(request):
                return self._report_result(
                    ActionResult(request, Outcome.HELD, why=_explain_missing_consent(request.cost)), on_answer
                )
            if not request.changes:
                return self._report_result(await self._perform(request), on_answer)
            self.on_start(request)
            self.record(request, None)
            change = self._apply_change(request, held.pop_all(), on_answer)
        return await self._run_shielded(change)

    async def _run_shielded(self, work: Coroutine[Any, Any, ActionResult]) -> ActionResult:
        """Run `work` in a task that continues even if the caller is cancelled."""
        self._running.add(task := asyncio.create_task(work))
        task.add_done_callback(self._running.discard)
        return await asyncio.shield(task)

    async def predict(self, name: str, arguments: Mapping[str, Any] | None = None) -> Prediction:
        """Predict what `call` would do now, without running or recording anything."""
        request = Request(0, *shorten_call(name, arguments or {}), "", _is_mutating(name))
        if name != undo.name:
            return await self._evaluate_request(request)
        try:
            calls = (await self._get_valid_undo_record(request)).calls
        except DrillyardError as refused:
            return Prediction(request, str(refused))
        return (
            await self.predict(*calls[0])
            if calls
            else Prediction(request, "the action changed nothing, so there is nothing to undo")
        )

    async def finish(self, timeout_s: float | None = None) -> None:
        """Wait for the actions that are changing the cluster, and cancel any still running after `timeout_s`."""
        if self._running:
            _, late = await asyncio.wait(self._running, timeout=timeout_s)
            for task in late:
                task.cancel()
            await asyncio.gather(*late, return_exceptions=True)

    @property
    def is_changing(self) -> bool:
        """True while an action is changing the cluster."""
        return bool(self._running)

    def was_operating(self, member: str, at: float) -> bool:
        """True if this executor was starting or stopping `member` at time `at`."""
        return any(
            one in ("", member) and began <= at <= ended for one, began, ended in self._start_stop_intervals.values()
        )

    # ---- Validation ----

    async def _evaluate_request(self, request: Request) -> Prediction:
        """Validate a request, predict its cost, and decide whether it is refused or needs consent."""
        try:
            action = action_named(request.name)
            request = replace(request, arguments=action.validate_arguments(request.arguments))
            if request.changes and self.policy is Policy.LOOK:
                raise Misuse(NO_CHANGES)
            request = replace(request, cost=await self._predict_cost(action, request.arguments))
        except DrillyardError as refused:
            return Prediction(request, str(refused))
        is_free = self.policy is Policy.ALL or (self.policy is Policy.SAFE and not request.cost.needs_consent)
        return Prediction(request, needs_consent=request.changes and not is_free)

    async def _predict_cost(self, action: Action, arguments: Mapping[str, Any]) -> ActionCost:
        """Check the action's preconditions and return its cost. Raises DrillyardError if it cannot run now."""
        deployment = await self.cluster.refresh()
        if action.changes:
            self.cluster.require_action_permission()
        for parameter in action.parameters:
            if parameter.role is not None and (member := arguments.get(parameter.name)) is not None:
                parameter.check_member(member, deployment)
                if (action.is_on_host or action.states) and self.cluster.has_operator_view:
                    await time_out_if_host_down(self.cluster, member)
                if action.is_on_host and not (action.works_attached and deployment.is_attached):
                    require_host_reachable(self.cluster, member)
                if action.states and (state := member_state_name(deployment.member(member))) not in action.states:
                    raise WrongState(f"{member} {'has' if state == 'exited' else 'is'} {state}")
        if action.cost is None:
            return ActionCost(load_warning=action.load_warning)
        try:
            return await action.cost(self.cluster, **arguments)
        except CallFailed:
            return ActionCost(is_unknown=True)

    # ---- Execution ----

    async def _apply_change(self, request: Request, held: AsyncExitStack, on_answer: OnAnswer) -> ActionResult:
        member, began = request.arguments.get("member", ""), self.cluster.clock.now()
        if all_actions()[request.name].operates:
            self._start_stop_intervals[request.number] = member, began, math.inf
        answer = ActionResult(request, Outcome.FAILED, why="the action was interrupted")
        try:
            async with held:
                answer = await self._perform(request)
        finally:
            if request.number in self._start_stop_intervals:
                self._start_stop_intervals[request.number] = member, began, self.cluster.clock.now()
            answer = self._report_result(answer, on_answer)
        return answer

    async def _perform(self, request: Request) -> ActionResult:
        action, arguments = all_actions()[request.name], request.arguments
        undoing = None if request.cost.is_final else action.undo

        async def read_state() -> object:
            return await undoing.state(self.cluster, **arguments) if undoing else None

        try:
            # Check again, because the permission may have been revoked while waiting for consent.
            if request.changes and self.cluster.deployment.is_attached:
                await self.cluster.refresh()
                self.cluster.require_action_permission()
            before = await read_state()
            value, note = split_note(_as_json(await action.run(self.cluster, **arguments)))
        except DrillyardError as failed:
            return ActionResult(request, Outcome.FAILED, why=str(failed))
        if self.cluster.has_operator_view:
            value = mask_value(value, self.cluster.deployment.directory)
        if undoing is not None:
            # If reading the state fails, the action still counts as successful, but it cannot be undone.
            with suppress(DrillyardError):
                after = await read_state()
                calls = undoing.calls(before, after, **arguments) if after != before else ()
                self._undoable[request.number] = _UndoRecord(read_state, after, list(calls))
        return ActionResult(request, Outcome.DONE, value, truncated=note)

    def _mask_error(self, why: str) -> str:
        return mask_error(why, self.cluster.deployment.directory) if why and self.cluster.has_operator_view else why

    def _report_result(self, answer: ActionResult, on_answer: OnAnswer) -> ActionResult:
        answer = replace(answer, why=shorten(self._mask_error(answer.why)))
        if answer.request.changes:
            self.record(answer.request, answer)
        on_answer(answer)
        return answer

    # ---- Undo ----

    async def _undo(self, request: Request, approve: Approve | None, on_answer: OnAnswer) -> ActionResult:
        """Undo an action by running each inverse call as a separate request. A failed undo can be retried."""
        try:
            undoable = await self._get_valid_undo_record(request)
        except DrillyardError as refused:
            return self._report_result(ActionResult(request, Outcome.REFUSED, why=str(refused)), on_answer)
        answer = None
        while undoable.calls:
            answer = await self.call(*undoable.calls[0], request.reason, approve=approve, on_answer=on_answer)
            if answer.outcome is not Outcome.DONE:
                return answer
            if len(undoable.calls) > 1:
                with suppress(DrillyardError):
                    undoable.state = await undoable.read_state()
            del undoable.calls[:1]
        self._undoable = {number: one for number, one in self._undoable.items() if one is not undoable}
        return answer or self._report_result(ActionResult(request, Outcome.DONE, "It had changed nothing."), on_answer)

    async def _get_valid_undo_record(self, request: Request) -> _UndoRecord:
        """Return the undo record of the action that `request` asks to undo.

        Raises DrillyardError if there is no such record, or if the state that the action modified has changed again.
        """
        number = undo.validate_arguments(request.arguments)["number"]
        if number not in self._undoable:
            raise Misuse(
                f"you have no action {number} to undo",
                f"actions you can undo: {', '.join(map(str, self._undoable)) or 'none'}",
            )
        undoable = self._undoable[number]
        if undoable.calls and await undoable.read_state() != undoable.state:
            raise WrongState(
                f"the state that action {number} modified has since changed again", "undo the later change first"
            )
        return undoable


def _is_mutating(name: str) -> bool:
    return name == undo.name or (name in all_actions() and all_actions()[name].changes)


def _explain_missing_consent(cost: ActionCost) -> str:
    if cost.is_final and len(cost.warnings) == 1:
        return "this action needs consent because it cannot be undone"
    why = (
        "the action would cause a loss of quorum, so it needs consent"
        if cost.breaks_quorum
        else "the action needs a person's consent"
    )
    return " ".join((f"{why}, which was not given.", *cost.warnings[cost.breaks_quorum :])).removesuffix(".")


def _as_json(result: object) -> object:
    """Convert an action's return value to JSON data. Raises RuntimeRefusal if the value is a failed health report."""
    if isinstance(result, MemberRow):
        return {"state": result.state}
    if isinstance(result, Report):
        if result.trouble is not None:
            raise RuntimeRefusal(result.trouble.text)
        return {"members": {row.name: row.state for row in result.members}}
    return result
