"""`drillyard practice`: runs one trial after another for a person, behind a single dashboard URL."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from random import SystemRandom
from tempfile import TemporaryDirectory
from typing import Any

from drillyard.api import Yard
from drillyard.drills import catalogue
from drillyard.drills.grading import GradeResult
from drillyard.drills.rulesets.contract.trials import trial_rules_for
from drillyard.drills.run import GradedTrial, random_seed
from drillyard.errors import DrillyardError, Misuse
from drillyard.inputs.records import convert
from drillyard.model.tape import HintEvent, events_of_type
from drillyard.operators.registry import create_operator
from drillyard.operators.session import OperatorSession
from drillyard.practice import pacing
from drillyard.practice.hints import hints_for
from drillyard.practice.progress import BestPass, read_progress, record_pass
from drillyard.practice.selection import GUIDED_DRILL, Choice, exercises, group_titles, pick_drill, progress_key
from drillyard.web.dashboard import controls_for, describe_result, serve_during
from drillyard.web.document import render_dashboard
from drillyard.web.feed import StateFeed
from drillyard.web.server import DashboardBackend
from drillyard.web.session import DashboardSession
from drillyard.web.trial_executor import TrialExecutor

RETRY_S = 3.0


class Practice:
    """Publishes the `practice` section of the dashboard state, and handles the requests of its buttons."""

    def __init__(
        self, yard: Yard, name: str, time_limit_s: float, notify: Callable[[str], object], suite: str | None = None
    ) -> None:
        self._yard, self._name, self._time_limit_s, self._notify = yard, name, time_limit_s, notify
        self._suite, self._exercises = suite, exercises(suite)
        self._feed = StateFeed()
        self._backend = DashboardBackend(render_dashboard(name), self._feed.stream, practice=self._handle)
        self._status: dict[str, Any] = {"round": 0, "is_running": False}
        self._requested = asyncio.Queue[tuple[str, int]]()
        self._choice, self._drill = Choice(), ""
        self._hints: list[str] = []  # those that have not been shown yet
        self._session: OperatorSession | None = None
        self._monitor: asyncio.Task[None] | None = None

    async def serve(
        self, choice: Choice, seed: int | None, port: int, on_ready: Callable[[str], object], *, is_guided: bool
    ) -> None:
        """Start the first drill, and serve until cancelled. Raises Misuse if the choice is invalid."""
        self._request_trial(choice, seed, is_guided=is_guided)
        await serve_during(self._run_trials(), self._backend, self._feed, port, on_ready)

    def _handle(self, request: str, arguments: Mapping[str, Any]) -> None:
        match request, self._session:
            case "start", _:
                self._request_trial(convert(arguments, Choice, "the choice"))
            case "next", _:
                self._request_trial(replace(self._choice, drill=""))
            case "again", _:
                self._request_trial(replace(self._choice, drill=self._drill), is_guided=self._status["is_guided"])
            case "hint", OperatorSession() as session if self._hints and session.pages:
                session.record(HintEvent(text=(hint := self._hints.pop(0))))
                self._publish(hints=[*self._status["hints"], hint], hints_left=len(self._hints))
            case "give-up", OperatorSession() as session if session.pages:
                session.is_abandoned = True
                self._publish(has_given_up=True)
            case _:
                raise Misuse(f"{request!r:.40} is not possible now")

    def _publish(self, **changes: Any) -> None:
        self._status = self._status | changes
        self._feed.publish({"practice": self._status})

    def _request_trial(self, choice: Choice, seed: int | None = None, *, is_guided: bool = False) -> None:
        if self._status["is_running"]:
            raise Misuse("a drill is already running")
        passed = read_progress(self._yard.home)
        is_guided |= choice == Choice() and self._suite is None and not passed and not self._drill
        self._drill = (
            GUIDED_DRILL if is_guided else pick_drill(choice, passed, self._drill, SystemRandom(), self._suite)
        )
        self._requested.put_nowait(
            (self._drill, pacing.suitable_seed(self._drill, random_seed() if seed is None else seed))
        )
        self._choice, self._feed.state = choice, {"deployment": self._name, "at": None}
        self._status = {"round": self._status["round"] + 1}
        self._publish(is_running=True, is_guided=is_guided, hints=[])

    async def _run_trials(self) -> None:
        while True:
            drill, seed = await self._requested.get()
            try:
                with _paced_drill(drill) as path:
                    trial = await self._run_trial(path, seed)
            except DrillyardError as error:
                if self._status["round"] == 1:
                    raise
                result = {"error": str(error)}
            else:
                result = describe_result(trial)
                self._save(drill, trial)
            with suppress(Misuse):  # a file that is being edited is reported when the next drill is picked
                self._exercises = exercises(self._suite)
            self._publish(is_running=False, groups=group_titles(self._exercises), drills=self._describe_drills())
            self._feed.publish({"result": result})

    def _describe_drills(self) -> list[dict[str, Any]]:
        passed = read_progress(self._yard.home)
        return [
            {"name": one.name, "group": one.group, "difficulty": one.difficulty}
            | ({"score": best.score, "hints": best.hints} if (best := passed.get(one.progress_key)) else {})
            for one in self._exercises
        ]

    def _save(self, drill: str, trial: GradedTrial) -> None:
        self._notify(f"{trial.trial.drill}: {trial.grade.result}; tape: {trial.tape}")
        if trial.grade.result is GradeResult.PASSED:
            hints = len(events_of_type(trial.events, HintEvent))
            record_pass(
                self._yard.home, progress_key(drill, trial.trial.drill_hash), BestPass(trial.grade.score or 0.0, hints)
            )

    async def _run_trial(self, drill: str, seed: int) -> GradedTrial:
        loaded = catalogue.load(drill, seed)
        self._hints = hints_for(loaded)
        self._publish(hints_left=len(self._hints))
        human = create_operator("human", seed, self._yard.home, lambda text: None, self._name)

        async def operate(session: OperatorSession) -> None:
            if self._status["is_guided"]:
                # On a busy machine, slow probes would raise alerts that the guide cannot explain.
                session.alerting_members = {name for cause in loaded.expected.truth for name in cause.subjects}
            self._session, self._monitor = session, asyncio.create_task(self._show_cluster())
            try:
                await human.operate(session)
            finally:
                self._session = None

        try:
            operator = replace(human, operate=operate)
            limit_s = None if trial_rules_for(loaded.expected).has_fixed_length else self._time_limit_s
            return await self._yard.drill(drill, operator, seed=seed, name=self._name, time_limit_s=limit_s)
        finally:
            if self._monitor and self._monitor.cancel():
                await asyncio.wait([self._monitor])
            self._monitor = None

    async def _show_cluster(self) -> None:
        """Monitor the trial's cluster until the trial ends. A problem of the dashboard must not end the trial."""
        while True:
            try:
                return await self._monitor_cluster()
            except DrillyardError as error:
                self._notify(f"the dashboard lost the cluster, and will try again: {error.problem}")
                await asyncio.sleep(RETRY_S)

    async def _monitor_cluster(self) -> None:
        dashboard = DashboardSession(
            self._yard.home, self._name, may_act=True, feed=self._feed, is_guided=self._status["is_guided"]
        )
        async with self._yard.cluster(self._name).executor() as own:
            executor = TrialExecutor(own.cluster, lambda: self._session, dashboard.add_action)
            self._backend.controls = controls_for(dashboard, executor)
            try:
                await dashboard.run()
                self._feed.publish({"result": {}})
            finally:
                self._backend.controls = None


@contextmanager
def _paced_drill(name: str) -> Iterator[str]:
    """Yield the drill's name, or the path of its slower version."""
    if (text := pacing.paced_source(name)) is None:
        yield name
        return
    with TemporaryDirectory(prefix="drillyard-") as folder:
        path = Path(folder, f"{name}.toml")
        path.write_text(text, encoding="utf-8")
        yield str(path)
