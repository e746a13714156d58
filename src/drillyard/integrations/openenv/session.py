"""One client's session: it answers OpenEnv's messages, with one episode at a time."""

from __future__ import annotations

import asyncio
import json
import uuid
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from typing import Annotated, Any

import msgspec

from drillyard.drills.run import random_seed
from drillyard.errors import Misuse
from drillyard.inputs.limits import MAX_NUMBER
from drillyard.inputs.records import convert
from drillyard.integrations.openenv import messages
from drillyard.integrations.openenv.messages import Control, ErrorCode, Json
from drillyard.integrations.openenv.served_drills import ServedDrills
from drillyard.training.async_environment import AsyncEnvironment
from drillyard.training.environment import VoidTrial
from drillyard.training.steps import Step, ToolCall


class _ResetRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    seed: Annotated[int, msgspec.Meta(ge=0, le=int(MAX_NUMBER))] | None = None
    drill: str | None = None
    calls: list[Any] | None = None
    episode_id: Annotated[str, msgspec.Meta(max_length=255)] | None = None


@dataclass(slots=True)
class _Episode:
    environment: AsyncEnvironment
    label: str  # for the server's output only, because it names the drill and the seed
    id: str = field(default_factory=lambda: str(uuid.uuid4()))
    step_count: int = 0
    is_void: bool = False


class Session:
    """An episode is finished and graded at its `max_steps`th step. `notify` is told why an episode is void."""

    def __init__(self, drills: ServedDrills, max_steps: int | None, notify: Callable[[str], None]) -> None:
        self._drills = drills
        self._max_steps = max_steps
        self._notify = notify
        self._episode: _Episode | None = None

    async def answer(self, text: str | bytes) -> Json | None:
        """Return the response to a message, or None if the client wants to close the session."""
        try:
            message = json.loads(text)  # not `parse_json`: what is wrong inside an action is for `step` to report
        except RecursionError:
            return await self._step(None)  # only an agent's action is nested so deeply
        except ValueError as error:
            return messages.error_message(ErrorCode.INVALID_JSON, f"the message is not JSON: {error!s:.200}")
        match message:
            case {"type": "reset"}:
                return await self._reset(message.get("data", {}))
            case {"type": "step"}:
                return await self._step(message.get("data"))
            case {"type": "state"}:
                return {"type": "state", "data": self._describe_state()}
            case {"type": "close"}:
                return None
        return messages.error_message(ErrorCode.UNKNOWN_TYPE, "the message's type must be reset, step, state or close")

    async def close(self) -> None:
        """Abandon the episode, and wait until its process and files are gone."""
        if self._episode is not None:
            await self._episode.environment.close()
            self._episode = None

    async def _reset(self, options: object) -> Json:
        await self.close()
        try:
            return await self._start(_parse_reset(options))
        except Misuse as error:
            await self.close()
            return messages.error_message(ErrorCode.VALIDATION_ERROR, str(error))

    async def _start(self, request: _ResetRequest) -> Json:
        seed = random_seed() if request.seed is None else request.seed
        name, calls = self._drills.choose(request.drill, seed), _to_calls(request.calls or [])
        environment = await asyncio.to_thread(self._drills.create_environment, name)
        self._episode = episode = _Episode(environment, f"{name} with seed {seed}")
        episode.id, episode.step_count = request.episode_id or episode.id, len(request.calls or ())
        try:
            task = await environment.reset(seed, calls=calls)
        except VoidTrial:
            return self._report_void(episode)
        return await self._conclude(episode, {"task": task, "tools": environment.tools})

    async def _step(self, data: object) -> Json:
        action, episode = messages.parse_action(data), self._episode
        if episode is None:
            if action is Control.LIST_TOOLS:
                return messages.observation_message({"tools": self._drills.first_tools})
            problem = "no episode is running; call reset first. An episode is lost when its connection closes"
            return messages.error_message(ErrorCode.SESSION_ERROR, problem)
        episode.step_count += 1
        if action is Control.LIST_TOOLS:
            return await self._conclude(episode, {"tools": episode.environment.tools})
        return await self._conclude(episode, messages.describe_step(await _perform(episode.environment, action)))

    async def _conclude(self, episode: _Episode, observation: Json) -> Json:
        """Add the reward to an observation if the episode is over."""
        if self._max_steps is not None and episode.step_count >= self._max_steps:
            await episode.environment.finish()
        grade = episode.environment.grade
        if grade is not None and grade.reward is None:
            return self._report_void(episode)
        return messages.observation_message(observation, None if grade is None else grade.reward)

    def _report_void(self, episode: _Episode) -> Json:
        if not episode.is_void and (grade := episode.environment.grade):
            self._notify(f"void: {episode.label}: {' '.join(grade.reasons)}")
        episode.is_void = True
        return messages.void_message()

    def _describe_state(self) -> Json:
        if (episode := self._episode) is None:
            return {"episode_id": None, "step_count": 0, "done": False, "is_void": False}
        done = episode.environment.grade is not None
        return {"episode_id": episode.id, "step_count": episode.step_count, "done": done, "is_void": episode.is_void}


async def _perform(environment: AsyncEnvironment, action: ToolCall | Control) -> Step:
    if not isinstance(action, ToolCall):
        return await environment.finish()
    step = await environment.step(*action)
    return replace(step, value=messages.MALFORMED_ACTION) if action == messages.MALFORMED_CALL else step


def _parse_reset(options: object) -> _ResetRequest:
    try:
        return convert(options, _ResetRequest, "reset")
    except UnicodeError:
        raise Misuse("reset: a name is not valid Unicode", "pass any of seed, drill, calls and episode_id") from None


def _to_calls(earlier: list[Any]) -> list[Any]:
    """Turn an earlier episode's actions into calls. The (name, arguments) pairs of `Environment.calls` are kept."""
    actions = [messages.parse_action(one) if isinstance(one, dict) else one for one in earlier]
    if Control.FINISH in actions:
        raise Misuse("reset: calls contains the action `finish`", "pass only the actions before it")
    return [action for action in actions if action is not Control.LIST_TOOLS]
