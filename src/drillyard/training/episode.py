"""One episode: a trial in a subprocess (see `episode_child`) that waits for each of the agent's calls."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from typing import Any

import msgspec

from drillyard.campaigns.process import TrialLost, TrialProcess
from drillyard.drills import catalogue
from drillyard.drills.grading import Grade, GradeResult, TrialTimes
from drillyard.errors import DrillyardError
from drillyard.operators.tool_types import Tool
from drillyard.operators.tools import TrialOver
from drillyard.system.scratch_directory import remove_abandoned_directories
from drillyard.training import episode_child
from drillyard.training.episode_child import CallRequest, EpisodeJob
from drillyard.training.episode_tape import EpisodeTape
from drillyard.training.steps import Step, ToolCall

OVER = str(TrialOver())


class Episode:
    """Only `interrupt` may be called while another thread is in one of the methods."""

    def __init__(self, job: EpisodeJob) -> None:
        self.job = job
        self.task = ""
        self.tools: tuple[Tool, ...] = ()
        self.calls: list[ToolCall] = []
        self.grade: Grade | None = None  # set when the episode is over
        self.tape: EpisodeTape | None = None
        self._process = TrialProcess(episode_child.__name__)

    def start(self) -> None:
        """Wait until the agent can make its first call, or until the episode has turned out to be void."""
        with self._void_if_lost():
            self._process.start(self.job)
            if message := self._receive():
                self.task, self.tools = message["task"], msgspec.convert(message["tools"], tuple[Tool, ...])

    def step(self, call: ToolCall) -> Step:
        step = Step(OVER, is_error=True)
        if self.grade is None:
            self.calls.append(call)
            with self._void_if_lost():
                text = call.arguments if isinstance(call.arguments, str) else json.dumps(call.arguments)
                self._process.send(CallRequest(call.name, text))
                if message := self._receive():
                    step = Step(**json.loads(message["response"]))
                    if message["is_last"]:
                        self._receive()
        return self._with_outcome(step)

    def finish(self) -> Step:
        if self.grade is None:
            with self._void_if_lost():
                self._process.send(None)
                self._receive()
        return self._with_outcome(Step(OVER))

    def interrupt(self) -> None:
        self._process.cancel()

    def close(self) -> None:
        """Abandon the episode unless it is over, and wait until its process and files are gone."""
        self._process.stop()

    def _with_outcome(self, step: Step) -> Step:
        if self.grade is None:
            return step
        return replace(step, done=True, reward=self.grade.reward, is_void=self.grade.result is GradeResult.VOID)

    def _receive(self) -> dict[str, Any] | None:
        """Return the next message, or None if it was the grade."""
        message = self._process.receive()
        if "grade" not in message:
            return message
        self.grade = msgspec.convert(message["grade"], Grade)
        self.tape = EpisodeTape(catalogue.name_of(self.job.drill), message["tape"])
        self.close()
        return None

    @contextmanager
    def _void_if_lost(self) -> Iterator[None]:
        try:
            yield
        except (TrialLost, DrillyardError, OSError) as error:
            self._end_as_void(str(error))
        except BaseException:  # such as Ctrl-C, after which the next response would answer the wrong call
            self._end_as_void("the episode was interrupted")
            raise

    def _end_as_void(self, reason: str) -> None:
        self.grade = self.grade or Grade(GradeResult.VOID, TrialTimes(), (reason,))
        self.close()
        remove_abandoned_directories()  # a process that was killed could not remove its own
