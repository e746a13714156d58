"""Entry point for Drillyard inside a Harbor task's containers.

There are three subcommands. `serve` runs a trial in virtual time, `end` finishes the trial after the agent has
stopped, and `grade` grades the tape in the verifier's container.

The session listens on all of its container's addresses, but no port is published. The drill's solution is served
under a secret URL path, which appears only in the task's files. A void (invalid) trial writes no reward file, so
Harbor reports the trial as an error.
"""

from __future__ import annotations

import asyncio
import json
import os
import signal
import sys
from pathlib import Path

from drillyard.access import OperationContext
from drillyard.drills import catalogue
from drillyard.drills.reports.statistics import is_excluded
from drillyard.drills.reports.text_report import grade_lines
from drillyard.drills.rulesets.contract.trials import Solver, trial_rules_for
from drillyard.drills.run import TrialRequest, grade_tape, run_drill
from drillyard.drills.trial.tape_file import LiveTape
from drillyard.integrations.harbor.drill_argument import decode_drill
from drillyard.integrations.metrics import MAIN_VALUES, PASS_REWARD, main_value, trial_metrics
from drillyard.operators.registry import PROGRAM_START_S, Operator
from drillyard.operators.session import OperatorSession
from drillyard.operators.tools import SessionTools
from drillyard.operators.transports import http_api
from drillyard.runtimes.contract import UpRequest
from drillyard.runtimes.registry import VIRTUAL
from drillyard.system import http_server, locks
from drillyard.system.http_server import Response, ServerRequest

PORT, SESSION = 8700, "session"
FOLDER, REWARD = Path("/trial"), Path("/logs/verifier/reward.txt")
TAPE, READY, RUNNING = FOLDER / "tape.jsonl", FOLDER / "ready", FOLDER / "running.lock"
REWARD_VARIABLE = "DRILLYARD_REWARD"
SINGLE_REWARD = "pass-only"  # no extra metrics, because Harbor computes pass@k only for a single reward
REWARDS = (*MAIN_VALUES, SINGLE_REWARD)
ALL_ADDRESSES = "0.0.0.0"  # noqa: S104
END_TIMEOUT_S = 1800.0


class HarborTrial:
    def __init__(self) -> None:
        separation = "typed tools only; the agent runs in another container"
        self.operator = Operator("harbor", self._operate, separation, connects_within_s=PROGRAM_START_S, is_client=True)
        self._agent_stopped = asyncio.Event()
        self._tools: SessionTools | None = None
        self._solver: Solver

    async def serve(self, drill: catalogue.DrillSource, seed: int, secret: str) -> None:
        """Run the trial and serve its session.

        Never returns, because Harbor collects the tape from a running container.
        """

        def on_tape(tape: LiveTape) -> None:
            loaded = catalogue.load(drill, seed)
            self._solver = trial_rules_for(loaded.expected).create_solver(loaded, tape)

        async def respond(request: ServerRequest) -> Response:
            if self._tools is None:
                return Response(503, b'{"error": "the trial has not started yet"}\n', "application/json")
            if request.target != f"/{secret}":
                return await http_api.respond(self._tools, SESSION, request)
            step = None if TAPE.exists() else await self._solver(self._tools)
            return Response(200, f"{step[0]} {json.dumps(step[1])}".encode() if step else b"", "text/plain")

        asyncio.get_running_loop().add_signal_handler(signal.SIGUSR1, self._agent_stopped.set)
        order = TrialRequest(drill, self.operator, seed, UpRequest(runtime=VIRTUAL.name))
        async with http_server.run_http_server(respond, PORT, ALL_ADDRESSES):
            with locks.hold_lock(RUNNING):
                (await run_drill(OperationContext.for_home(FOLDER / "home"), order, on_tape=on_tape)).tape.replace(TAPE)
            _write_ready_file()  # in case the trial became void before the agent could start
            await asyncio.Event().wait()

    async def _operate(self, session: OperatorSession) -> None:
        self._tools = SessionTools(session)
        session.is_contacted.set()
        _write_ready_file()
        try:
            await self._agent_stopped.wait()
        finally:
            self._tools.end()


def _write_ready_file() -> None:
    READY.write_text(str(os.getpid()), encoding="utf-8")


def _end_trial() -> None:
    if locks.is_held(RUNNING):  # the lock holder is the process whose PID is in READY
        os.kill(int(READY.read_text(encoding="utf-8")), signal.SIGUSR1)
    with locks.hold_lock(RUNNING, END_TIMEOUT_S):
        pass


def _grade_trial(choice: str) -> None:
    if choice not in REWARDS:
        sys.exit(f"{REWARD_VARIABLE} is {choice!r}; use one of: {', '.join(REWARDS)}")
    trial = grade_tape(TAPE)
    print(*grade_lines(trial.events, trial.grade), sep="\n")
    if is_excluded(trial.grade):
        sys.exit("the trial is void (invalid); run it again")
    metrics = trial_metrics(trial.grade)
    reward = main_value(trial.grade, choice)
    REWARD.write_text(f"{reward:g}\n", encoding="utf-8")
    if choice != SINGLE_REWARD:  # Harbor prefers the JSON file, and takes its "reward" as the main value
        REWARD.with_suffix(".json").write_text(json.dumps({"reward": reward, **metrics}), encoding="utf-8")


def main(words: list[str]) -> None:
    match words:
        case ["serve", argument, seed, hash_, secret]:
            drill = decode_drill(argument)
            if catalogue.hash_of(drill) != hash_:
                sys.exit(
                    "this image has another version of the drill; build the image that was generated with the tasks"
                )
            FOLDER.mkdir(exist_ok=True)
            asyncio.run(HarborTrial().serve(drill, int(seed), secret))
        case ["end"]:
            _end_trial()
        case ["grade"]:
            _grade_trial(os.environ.get(REWARD_VARIABLE, PASS_REWARD))
        case _:
            sys.exit("this module is meant to be run only by tasks generated with `drillyard render harbor`")


if __name__ == "__main__":
    main(sys.argv[1:])
