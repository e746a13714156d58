"""The environment through which a trainer runs episodes: reset, step, reward."""

from __future__ import annotations

import os
import threading
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Self, SupportsIndex

from drillyard.drills import catalogue
from drillyard.drills.grading import Grade
from drillyard.drills.rulesets.contract.trials import trial_rules_for
from drillyard.drills.run import random_seed
from drillyard.drills.trial.options import TrialOptions, check_time_limit
from drillyard.errors import Misuse, RuntimeRefusal
from drillyard.inputs.documents import replace_surrogates
from drillyard.inputs.limits import MAX_NUMBER, short_repr
from drillyard.inputs.quantities import Duration
from drillyard.inputs.records import suggest
from drillyard.operators.tool_dialects import DIALECTS
from drillyard.operators.tool_types import Tool
from drillyard.training.episode import Episode
from drillyard.training.episode_child import EpisodeJob
from drillyard.training.episode_tape import EpisodeTape
from drillyard.training.steps import Step, ToolCall, copy_call, parse_calls


class VoidTrial(RuntimeRefusal):
    """An episode could not be started. That is no fault of the agent, so there is no reward."""


class Environment:
    """Runs a drill or a shift on virtual time, one tool call at a time.

    `drill` is a built-in drill, a generated one such as `"episode-1"` or `"shift-1"`, or the path of a drill file.
    `grade`, `time_limit_s` and
    `max_calls` are the options of `drill run`. `dialect` is the form of the tool schemas: `standard`, `anthropic`,
    `openai-strict` or `gemini`. `operator` is the agent's name on the tape.

    Any thread may call the methods, which run one at a time. Calling `close` is optional.
    """

    def __init__(
        self,
        drill: str | os.PathLike[str] | catalogue.DrillCopy,
        *,
        grade: str = "full",
        time_limit_s: Duration | None = None,
        max_calls: int | None = None,
        dialect: str = "standard",
        operator: str = "agent",
    ) -> None:
        if dialect not in DIALECTS:
            raise Misuse(f"unknown dialect {short_repr(dialect)}", suggest(str(dialect), DIALECTS))
        if not isinstance(drill, str | os.PathLike | catalogue.DrillCopy):
            raise Misuse(f"{short_repr(drill)} is not a drill", "pass a drill's name, or the path of its file")
        self._drill = catalogue.snapshot(os.path.abspath(drill) if isinstance(drill, os.PathLike) else drill)  # noqa: PTH100
        self._options = TrialOptions.from_user_input(grade, time_limit_s, max_calls)
        sample = catalogue.load(self._drill, 1)
        check_time_limit(sample, self._options.time_s)
        rules = trial_rules_for(sample.expected)
        self._tools: Sequence[Tool] = rules.toolset.list_tools(rules.causes(sample))
        self._dialect = dialect
        self._operator = replace_surrogates(str(operator))
        self._lock = threading.Lock()
        self._episode: Episode | None = None

    def reset(self, seed: int | None = None, *, calls: Iterable[Any] = ()) -> str:
        """Start an episode, and return the task to give to the agent. An episode that is running is abandoned.

        The same seed and calls give the same responses. To branch from an earlier episode, pass its seed and the first
        of its `calls`. Without a seed, a random one is chosen. Raises `VoidTrial` if the episode cannot be started.
        """
        job, earlier = EpisodeJob(self._drill, _check_seed(seed), self._operator, self._options), parse_calls(calls)
        with self._lock:
            if self._episode is not None:
                self._episode.close()
            self._episode = episode = Episode(job)
            episode.start()
            self._tools = episode.tools or self._tools  # a combined drill's causes depend on the seed
            for call in earlier:
                episode.step(call)
            _check_started(episode, len(earlier))
            return episode.task

    def step(self, name: str, arguments: Mapping[str, Any] | str | None = None) -> Step:
        """Call a tool. `arguments` is a mapping, or the JSON text that a model wrote.

        A malformed call gets an error response. So does any call after the last one, with the same reward. The last
        call returns once the trial has been played to its end and graded.
        """
        call = copy_call(name, arguments)
        with self._lock:
            return self._current().step(call)

    def finish(self) -> Step:
        """End the episode because the agent has stopped, and return the reward. An episode that is over keeps its own.

        The trial is played to its end, as if an operator's program had exited.
        """
        with self._lock:
            return self._current().finish()

    def close(self) -> None:
        """Abandon the episode if it is still running, even while another thread waits for a step."""
        self.interrupt()
        with self._lock:
            if self._episode is not None:
                self._episode.close()
                if self._episode.grade is None:
                    self._episode = None

    def interrupt(self) -> None:
        """Abandon the episode without waiting. A step that is in progress, or the next one, reports it as void."""
        if (episode := self._episode) is not None:
            episode.interrupt()

    @property
    def tools(self) -> list[dict[str, Any]]:
        """The tools to offer the agent, each with a name, a description and a JSON schema."""
        return [DIALECTS[self._dialect](tool) for tool in self._tools]

    @property
    def seed(self) -> int | None:
        """The episode's seed, or None before the first `reset`."""
        return self._episode.job.seed if self._episode else None

    @property
    def calls(self) -> list[ToolCall]:
        """The episode's calls so far, including those that were passed to `reset`."""
        return list(self._episode.calls) if self._episode else []

    @property
    def grade(self) -> Grade | None:
        """The episode's grade, or None until it is over."""
        return self._episode.grade if self._episode else None

    @property
    def tape(self) -> EpisodeTape | None:
        """The episode's tape. It is None until the episode is over, and if the episode's process was lost."""
        return self._episode.tape if self._episode else None

    def _current(self) -> Episode:
        if self._episode is None:
            raise Misuse("no episode is running", "call reset() first")
        return self._episode

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def _check_seed(seed: object) -> int:
    if seed is None:
        return random_seed()
    if not isinstance(seed, SupportsIndex) or isinstance(seed, bool) or not 0 <= seed.__index__() <= MAX_NUMBER:
        raise Misuse(f"invalid seed {short_repr(seed)}", "pass a whole number from 0 to 10**15")
    return seed.__index__()


def _check_started(episode: Episode, earlier_calls: int) -> None:
    if episode.grade is not None and episode.grade.reward is None:
        raise VoidTrial(f"the episode is void: {' '.join(episode.grade.reasons)}", "call reset() again")
    if len(episode.calls) < earlier_calls:
        problem = f"the episode was over after {len(episode.calls)} of the {earlier_calls} calls"
        raise Misuse(problem, "pass the calls of an episode with the same drill, seed and options")
