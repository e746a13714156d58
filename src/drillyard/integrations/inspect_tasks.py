"""Exposes the drill suites as Inspect tasks, as in `inspect eval drillyard/oncall`. Requires the `inspect` extra.

Each sample is an episode of an `AsyncEnvironment`. The task's setup step starts the trial and gives the model
its tools, so any solver can be used. An Inspect agent needs `tools()` passed explicitly. The scorers wait for the
trial to finish: `grade` reports the main value, and `details` the score and the sub-scores. A void trial is left
unscored.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Mapping, Sequence
from hashlib import sha256
from pathlib import Path
from typing import Any

import msgspec
from inspect_ai import Task, task
from inspect_ai.dataset import Sample
from inspect_ai.model import ChatMessageUser
from inspect_ai.scorer import CORRECT, INCORRECT, Score, Scorer, Target, accuracy, mean, scorer, stderr
from inspect_ai.solver import Generate, Solver, TaskState, solver
from inspect_ai.tool import ToolDef, ToolError, ToolParams
from inspect_ai.util import store

from drillyard.access import OperationContext
from drillyard.campaigns.records import (
    PlannedDrill,
)
from drillyard.campaigns.trial import drill_source, plan_drill, trial_seed
from drillyard.drills import catalogue
from drillyard.drills.grading import Grade, GradeResult
from drillyard.drills.reports.statistics import is_excluded
from drillyard.drills.reports.text_report import grade_lines
from drillyard.drills.rulesets.contract.trials import trial_rules_for
from drillyard.drills.run import tapes_directory
from drillyard.errors import Misuse
from drillyard.health.causes.catalogue import CAUSES
from drillyard.integrations.metrics import (
    MAIN_VALUES,
    METRICS,
    PASS_REWARD,
    SCORE_REWARD,
    SUB_SCORES,
    main_value,
    trial_metrics,
)
from drillyard.model.tape import ActionEvent, events_of_type
from drillyard.operators.standard_tools import STANDARD_TOOLS
from drillyard.operators.tool_dialects import DIALECTS
from drillyard.runtimes.registry import VIRTUAL
from drillyard.training.async_environment import AsyncEnvironment
from drillyard.training.environment import VoidTrial
from drillyard.training.episode_child import SEPARATION

SHIFTS, EPISODES = catalogue.GENERATED_SUITES["shifts"], catalogue.GENERATED_SUITES["episodes"]
MAX_IDLE = 3  # stop after this many consecutive replies without a tool call
SAMPLE = "drillyard:sample"  # key under which Inspect's store holds the sample's UUID
DRILL_COPY = "drill_copy"  # key under which a sample's metadata holds a user's drill
GROUP = "group"  # key under which a sample's metadata names its group of correlated samples
CONTINUE_PROMPT = "Continue using the tools, or submit your resolution."

_logger = logging.getLogger(__name__)


class _Trial:
    def __init__(self, drill: PlannedDrill, seed: int, model: str) -> None:
        self.drill = drill
        self.seed = seed
        self.environment = AsyncEnvironment(drill_source(drill), operator=model)
        self.is_over = False
        self.tape_path: Path | None = None

    async def finish(self) -> Grade:
        """Finish the trial if it is still running, save its tape, and return its grade."""
        await self.environment.finish()
        if self.tape_path is None and (tape := self.environment.tape):
            self.tape_path = await asyncio.to_thread(tape.save, tapes_directory(OperationContext.for_home().home))
        assert self.environment.grade is not None
        return self.environment.grade

    async def call(self, name: str, arguments: dict[str, Any]) -> str:
        """Call a tool and return its result as text. Raises ToolError if the call fails or the trial is over."""
        step = await self.environment.step(name, arguments)
        self.is_over = step.done
        if step.is_error:
            raise ToolError(step.text)
        return step.text

    def explain(self, found: Grade) -> str:
        if found.result is GradeResult.VOID or self.environment.tape is None:
            return "\n".join(found.reasons)
        return "\n".join(grade_lines(self.environment.tape.events, found))

    def describe(self) -> dict[str, Any]:
        events = self.environment.tape.events if self.environment.tape else ()
        about = {"seed": self.seed, "suite": self.drill.suite, "drill_hash": self.drill.hash, "isolation": SEPARATION}
        calls = len(events_of_type(events, ActionEvent))
        return about | {"calls": calls, "runtime": VIRTUAL.name, "tape": self.tape_path and str(self.tape_path)}


_trials: dict[str, _Trial] = {}  # keyed by sample UUID


def tools(causes: Mapping[str, str] = CAUSES, *, is_shift: bool = False) -> list[Any]:
    """Return the Inspect tools that operate on the current sample's trial.

    To use them with an agent, write `react(tools=tools(), submit=False)`. For `shifts` and `episodes`, pass
    `is_shift`.
    """
    toolset = trial_rules_for(SHIFTS.generate(1, 0).expected).toolset if is_shift else STANDARD_TOOLS
    return [_to_inspect_tool(DIALECTS["standard"](one)) for one in toolset.list_tools(causes)]


def _to_inspect_tool(tool: Mapping[str, Any]) -> Any:
    async def execute(**kwargs: Any) -> str:
        return await _trials[store().get(SAMPLE)].call(tool["name"], kwargs)

    parameters = ToolParams(**tool["parameters"])
    return ToolDef(execute, tool["name"], tool["description"], parameters, parallel=False).as_tool()


@task(name="basics")
def basics(drills: str | Sequence[str] = (), seed: int = 1, trials: int = 1, reward: str = PASS_REWARD) -> Task:
    """The `basics` suite: eight drills, each with one obvious fault."""
    return _build_task("basics", drills, seed, trials, reward)


@task(name="oncall")
def oncall(drills: str | Sequence[str] = (), seed: int = 1, trials: int = 1, reward: str = PASS_REWARD) -> Task:
    """The `oncall` suite: fifty drills based on past TiKV incidents and bugs."""
    return _build_task("oncall", drills, seed, trials, reward)


@task(name="oncall-hard")
def oncall_hard(drills: str | Sequence[str] = (), seed: int = 1, trials: int = 10, reward: str = PASS_REWARD) -> Task:
    """The `oncall-hard` suite, in which each trial combines two drills."""
    return _build_task("oncall-hard", drills, seed, trials, reward)


@task(name="shifts")
def shifts(
    level: int | None = None, seed: int = SHIFTS.first_test_seed, trials: int = 5, reward: str = SCORE_REWARD
) -> Task:
    """The `shifts` suite: generated on-call shifts, by default from the test split and at all three levels."""
    return _build_task(SHIFTS.name, () if level is None else SHIFTS.drill_at(level), seed, trials, reward)


@task(name="episodes")
def episodes(
    level: int | None = None, seed: int = EPISODES.first_test_seed, trials: int = 20, reward: str = SCORE_REWARD
) -> Task:
    """The `episodes` suite: short generated trials, by default from the test split and at all four levels."""
    return _build_task(EPISODES.name, () if level is None else EPISODES.drill_at(level), seed, trials, reward)


@task(name="folder")
def folder(
    path: str = "", drills: str | Sequence[str] = (), seed: int = 1, trials: int = 1, reward: str = PASS_REWARD
) -> Task:
    """Your own suite: the drill files in the folder `path`."""
    if not path:
        raise Misuse("the task needs a folder of drill files", "add -T path=./incidents")
    return _build_task(f"{path}/", drills, seed, trials, reward)


def _build_task(suite: str, drills: str | Sequence[str], seed: int, trials: int, reward: str) -> Task:
    in_suite, is_folder = catalogue.names(suite, _logger.warning), suite not in catalogue.SUITES
    wanted = drills if isinstance(drills, list | tuple) else [drills]  # Inspect parses a name such as 2031 as a number
    sources = [catalogue.select(str(name), in_suite, suite) for name in wanted] or in_suite
    if not isinstance(seed, int) or not isinstance(trials, int) or seed < 0 or trials < 1:
        raise Misuse("seed and trials must be whole numbers", "use a seed of at least 0 and at least 1 trial")
    planned = [plan_drill(source, is_in_folder=is_folder) for source in dict.fromkeys(sources)]
    samples = [_build_sample(drill, round_) for round_ in range(seed, seed + trials) for drill in planned]
    limits = (trial_rules_for(catalogue.load(one, seed).expected).harness_defaults.max_messages for one in sources)
    return Task(
        samples,
        setup=start_trial(),
        solver=on_call(),
        scorer=[grade(reward), details()],
        cleanup=_end_trial,
        message_limit=max(limits),
        version=_hash_folder(in_suite) if is_folder else catalogue.VERSIONS[suite],
    )


def _hash_folder(drills: Sequence[str]) -> str:
    contents = " ".join(f"{catalogue.name_of(drill)}@{catalogue.hash_of(drill)}" for drill in drills)
    return sha256(contents.encode()).hexdigest()[:12]


def _build_sample(drill: PlannedDrill, round_: int) -> Sample:
    """Return a sample. For a user's drill, it holds the drill's text, and its ID has the drill's hash.

    When Inspect retries an evaluation, it reuses the finished samples that have the same IDs.
    """
    name = f"{drill.name}@{drill.hash}" if drill.text else drill.name
    copy = {DRILL_COPY: msgspec.to_builtins(drill)} if drill.text else {}
    group = f"{drill.name}-{round_}" if drill.is_combined else drill.name  # as in a campaign; see `GroupKey`
    metadata = {"drill": drill.name, "round": round_, GROUP: group, **copy}
    return Sample("You are on call.", id=f"{name}-{round_}", metadata=metadata)


@solver
def start_trial() -> Solver:
    """Return a solver that starts the sample's trial and gives the model its instructions and tools."""

    async def solve(state: TaskState, generate: Generate) -> TaskState:
        copy = state.metadata.get(DRILL_COPY)
        drill = msgspec.convert(copy, PlannedDrill) if copy else plan_drill(state.metadata["drill"])
        seed = trial_seed(drill, state.metadata["round"])
        trial = _trials[state.uuid] = _Trial(drill, seed, str(state.model))
        state.store.set(SAMPLE, state.uuid)
        try:
            state.user_prompt.text = await trial.environment.reset(seed)
        except VoidTrial:
            state.completed = True
        state.tools = [_to_inspect_tool(one) for one in trial.environment.tools]
        return state

    return solve


@solver
def on_call() -> Solver:
    """Return a solver that calls the model until it submits a resolution or stops calling tools."""

    async def solve(state: TaskState, generate: Generate) -> TaskState:
        idle = 0
        while not (state.completed or _trials[state.uuid].is_over or idle == MAX_IDLE):
            if idle:
                state.messages.append(ChatMessageUser(content=CONTINUE_PROMPT))
            state = await generate(state, tool_calls="single")
            idle = 0 if state.output.message.tool_calls else idle + 1
        return state

    return solve


@scorer(metrics=[accuracy(), stderr(cluster=GROUP)])
def grade(reward: str = PASS_REWARD) -> Scorer:
    """Return a scorer that reports whether the trial passed.

    With `reward="score"`, it reports the score from 0 to 1, and with `reward="training"` the reward from -1 to 1.
    """
    if reward not in MAIN_VALUES:
        raise Misuse(f"unknown reward {reward!r}", f"use one of: {', '.join(MAIN_VALUES)}")

    async def score(state: TaskState, target: Target) -> Score:
        trial = _trial_of(state)
        found = await trial.finish()
        metadata = {name: one.passed if (one := getattr(found, name)) else None for name in SUB_SCORES}
        metadata |= {"score": found.score, "reward": found.reward, "charges": msgspec.to_builtins(found.charges)}
        metadata |= {"priced_s": found.charges.priced_s if found.charges else None}
        metadata |= await asyncio.to_thread(trial.describe)
        explanation = await asyncio.to_thread(trial.explain, found)
        about = {"answer": found.closing, "explanation": explanation, "metadata": metadata}
        if is_excluded(found):
            return Score.unscored(**about)
        if reward != PASS_REWARD:
            return Score(value=main_value(found, reward), **about)
        return Score(value=CORRECT if found.result is GradeResult.PASSED else INCORRECT, **about)

    return score


@scorer(metrics={name: [mean(), stderr(cluster=GROUP)] for name in METRICS})
def details() -> Scorer:
    """Return a scorer that reports the result, the score and the three sub-scores as numbers.

    Metrics over the metadata of `grade` would not do, because Inspect averages only values across epochs.
    """

    async def score(state: TaskState, target: Target) -> Score:
        trial = _trial_of(state)
        if is_excluded(found := await trial.finish()):
            return Score.unscored()
        return Score(value=trial_metrics(found), explanation=await asyncio.to_thread(trial.explain, found))

    return score


def _trial_of(state: TaskState) -> _Trial:
    if state.uuid not in _trials:
        raise Misuse(
            "a trial can be scored only during the evaluation that runs it",
            "grade its tape with `drillyard drill grade`",
        )
    return _trials[state.uuid]


async def _end_trial(state: TaskState) -> None:
    if trial := _trials.pop(state.uuid, None):
        await trial.environment.close()
