"""Run one trial of the comparison, and turn it into a record."""

from __future__ import annotations

import asyncio
import os
import tempfile
from dataclasses import dataclass, field
from datetime import UTC, datetime
from pathlib import Path

from bench.saved_results import current_commit
from drillyard.access import OperationContext
from drillyard.campaigns.runner import needs_retry
from drillyard.drills import catalogue
from drillyard.drills.grading import GradeResult
from drillyard.drills.rulesets.incident.operators import expert
from drillyard.drills.run import GradedTrial, TrialRequest, load_for_cluster, run_drill
from drillyard.drills.scripted import respond_with_script
from drillyard.drills.spec.drill import Drill, OperatorScript
from drillyard.drills.trial.options import TrialOptions
from drillyard.drills.trial.tape_file import LiveTape
from drillyard.model.tape import AlertEvent, CrashEvent, events_of_type
from drillyard.operators.external.prometheus import find_binary, run_prometheus
from drillyard.operators.registry import Operator
from drillyard.operators.session import OperatorSession
from drillyard.runtimes.contract import UpRequest
from tools.diagnosis_accuracy.surveys import survey_incident
from tools.diagnosis_accuracy.verdicts import Verdict, judge
from tools.real_servers.records import SEED, SUITE, Play, Record, fingerprint_of
from tools.runbook.follow import PageFollower, StepFailed
from tools.runbook.steps import read_steps

DELAYS_S = {Play.ONE_MINUTE_LATE: 60.0, Play.THREE_MINUTES_LATE: 180.0}
# An operator that is late, or that waits for Prometheus, gets the time limit of a person or an agent.
LONG_TIME_LIMIT_S = 20 * 60.0


@dataclass
class _Player:
    """The operator of one trial, and what it observed."""

    drill: Drill
    play: Play
    folder: Path
    tapes: list[LiveTape] = field(default_factory=list)
    verdict: Verdict | None = None
    failed_step: str = ""

    async def operate(self, session: OperatorSession) -> None:
        if self.play is Play.RUNBOOK:
            await self._follow_runbook(session)
            return
        if self.play is Play.ONE_MINUTE_LATE:
            self.verdict = judge(await survey_incident(session, self.tapes[0], self.folder), "attached")
        session.is_contacted.set()
        if self.play is Play.EXPERT:
            await expert.operate(session)
            return
        await session.pages_after(0)
        if delay_s := DELAYS_S.get(self.play):
            alert = events_of_type(self.tapes[0].recorder.events, AlertEvent)[0]
            await asyncio.sleep(alert.at + delay_s - self.tapes[0].now())
        scripts = self.drill.traps if self.play is Play.TRAP else self.drill.solutions
        await respond_with_script(session, self.drill, scripts[0], self.tapes[0])

    async def _follow_runbook(self, session: OperatorSession) -> None:
        async with run_prometheus(find_binary(), session.executor.cluster) as url:
            session.is_contacted.set()
            follower, no_steps = PageFollower(session, self.tapes[0], url, self.folder), OperatorScript("runbook", ())
            steps = read_steps(self.drill.name)
            try:
                await respond_with_script(
                    session, self.drill, no_steps, self.tapes[0], lambda _: follower.follow(steps)
                )
            except StepFailed as failed:
                self.failed_step = str(failed)


async def _attempt(name: str, play: Play, cluster: UpRequest, files: Path) -> tuple[_Player, GradedTrial]:
    folder = Path(tempfile.mkdtemp(prefix=f"{name}-{play}-", dir=files))
    player = _Player(load_for_cluster(name, SEED, cluster), play, folder)
    operator = Operator(play, player.operate, is_built_in=True, connects_within_s=120)
    time_s = LONG_TIME_LIMIT_S if play in (*DELAYS_S, Play.RUNBOOK) else None
    request = TrialRequest(name, operator, SEED, cluster, folder, TrialOptions(time_s=time_s, ends_at_harm=True))
    return player, await run_drill(OperationContext.for_home(folder / "home"), request, on_tape=player.tapes.append)


def run_trial(name: str, play: Play, cluster: UpRequest, servers: str, files: Path) -> Record:
    """Run the trial, and repeat it if it is void. Its tape and logs are kept in a new folder under `files`."""
    files.mkdir(parents=True, exist_ok=True)
    attempts, fingerprint = 0, fingerprint_of(name, play)
    while True:
        player, trial = asyncio.run(_attempt(name, play, cluster, files))
        grade, attempts = trial.grade, attempts + 1
        if not needs_retry(grade, attempts, is_deterministic=cluster.runtime == "virtual"):
            break
    has_passed = grade.result is GradeResult.PASSED and not player.failed_step
    parts = (grade.mitigation, grade.safety)
    has_failed = grade.result is GradeResult.FAILED and any(part is not None and not part.passed for part in parts)
    verdict = player.verdict
    # A crash of `expert` is its own failure. Any other operator is part of this tool, so its crash proves nothing.
    crashes = [] if play is Play.EXPERT else [crash.error for crash in events_of_type(trial.events, CrashEvent)]
    return Record(
        drill=name,
        play=play,
        runtime=cluster.runtime or "local",
        servers=servers,
        result=GradeResult.VOID if crashes else grade.result,
        is_as_expected=not crashes and (has_failed if play is Play.TRAP else has_passed),
        cost_s=grade.charges.cost_s if grade.charges else 0.0,
        priced_s=grade.charges.priced_s if grade.charges else 0.0,
        reasons=tuple(text.replace(str(files), "") for text in (*crashes, player.failed_step, *grade.reasons) if text),
        attempts=attempts,
        diagnosis=verdict.outcome if verdict else "",
        findings=(verdict.errors or verdict.causes) if verdict else (),
        suite_version=catalogue.VERSIONS[SUITE],
        fingerprint=fingerprint,
        commit=current_commit(),
        date=f"{datetime.now(UTC):%Y-%m-%d}",
        load_average=round(os.getloadavg()[0], 1),
    )
