"""Check that a repair lasts, by restarting the members whose files the operator changed."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

from drillyard.drills.grading import restart_check, safety
from drillyard.drills.spec.drill import ScriptStep
from drillyard.drills.trial.injector import DrillInjector
from drillyard.drills.trial.observer import TrialObserver
from drillyard.drills.trial.setup import TrialAborted
from drillyard.drills.trial.tape_file import LiveTape
from drillyard.model.state import keys
from drillyard.model.tape import RestartCheckEvent

START_S = 8.0  # time in which a member with unusable files exits
REJOIN_TIMEOUT_S = 60.0


async def run_restart_check(
    tape: LiveTape, injector: DrillInjector, observer: TrialObserver, dismiss_operator: Callable[[], Awaitable[None]]
) -> None:
    """Run the check, unless no member needs it or the trial has already failed."""
    history = tape.recorder.history
    if not (members := restart_check.members_to_restart(history)):
        return
    if not restart_check.has_recovered(history, tape.now()) or safety.find_irreversible_harm(history):
        return
    await dismiss_operator()
    await observer.read_state(is_whole=True)
    tape.add(RestartCheckEvent(members=tuple(members)))
    for member in members:
        if problem := await _restart(tape, injector, member):
            tape.add(RestartCheckEvent(members=(member,), problem=problem))
            return
    await asyncio.sleep(max(restart_check.WATCH_S, history.limits.stays_s))
    patience_s = history.criteria.objective.settles_s
    await tape.wait_until(lambda history: restart_check.has_recovered(history, tape.now()), patience_s)


async def _restart(tape: LiveTape, injector: DrillInjector, member: str) -> str:
    """Restart a member and wait for it to rejoin. Return what went wrong, or ""."""
    was_ready = tape.state.get(keys.READY.key) == "yes"

    def has_exited() -> bool:
        return tape.state[keys.MEMBER.of(member)] != "running"

    try:
        await injector.run_steps([ScriptStep("restart", {"member": member}, wait_s=START_S)])
    except TrialAborted as failed:
        return str(failed)
    if was_ready:
        await tape.wait_until(lambda _: has_exited() or tape.state[keys.READY.key] == "yes", REJOIN_TIMEOUT_S)
    return "it exited after it was started" if has_exited() else ""
