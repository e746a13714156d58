"""Faults of a member's process: killed (once or whenever it runs again), paused, or stopped many times a second.

Signals go straight to the run that they are for (`runs`): a request that waits at the keeper could be carried out after
the undo.
"""

from __future__ import annotations

import asyncio
import signal
import time

from drillyard.faults.fault import Fault, FaultFailed, FaultKind, FaultOption, FaultRefused, Undo
from drillyard.faults.runs import is_over, is_stopped, name_of, run_of, send
from drillyard.faults.site import Site
from drillyard.model.deployment import Operation, name_option
from drillyard.model.member import DeployedMember

STUTTER_S = 2.0  # then the member's process is asked for anew
MOST_STOP_MS = 200.0  # a process that is stopped for longer is shown as paused
SAMPLES, SAMPLE_S = 50, 0.007


def _running(site: Site, fault: Fault) -> DeployedMember:
    member, option = site.member(fault.target), name_option(site.name)
    if not member.running:
        raise FaultRefused(f"{member.name} does not run", f"start it first (`drillyard start {member.name}{option}`)")
    if member.paused:
        raise FaultRefused(f"{member.name} is paused", f"let it go on first (`drillyard resume {member.name}{option}`)")
    return member


def _things(site: Site, fault: Fault) -> tuple[str, ...]:
    return (f"the process of {fault.target}",)


def _target(site: Site, fault: Fault) -> tuple[str, ...]:
    return (fault.target,)


async def _run(site: Site, fault: Fault) -> Undo:
    return run_of(_running(site, fault))


# ---- kill ----


async def _kill(site: Site, fault: Fault, undo: Undo) -> None:
    await send(site, undo, signal.SIGKILL)


async def _is_killed(site: Site, fault: Fault, undo: Undo) -> str:
    return f"{name_of(undo)} ended" if is_over(site, undo) else ""


async def _kill_again(site: Site, fault: Fault, undo: Undo) -> bool:
    every_s = float(fault.options["every_s"])
    member = site.member(fault.target)
    if not every_s:
        is_ending = member.running and run_of(member) == undo
        return not is_ending and await _runs_again(site, undo)
    if member.running and time.time() - (member.started_at or 0.0) >= every_s:
        await send(site, run_of(member), signal.SIGKILL)
    return False


async def _start(site: Site, undo: Undo) -> None:
    member = site.member(undo["member"])
    if not member.running and not _is_wanted_down(site, member):
        await site.runtimes.act(site.name, member.name, Operation.START)


async def _runs_again(site: Site, undo: Undo) -> bool:
    member = site.member(undo["member"])
    return not is_over(site, run_of(member)) if member.running else _is_wanted_down(site, member)


def _is_wanted_down(site: Site, member: DeployedMember) -> bool:
    """Whether it is down because somebody stopped it, or the whole deployment, which has no keeper and no containers
    then."""
    return (
        (site.deployment.keeper_pid is None and member.container is None)
        or site.deployment.is_stopping
        or (member.exit is not None and member.exit.asked)
    )


# ---- pause ----


async def _pause(site: Site, fault: Fault, undo: Undo) -> None:
    if not await send(site, undo, signal.SIGSTOP):
        raise FaultFailed(f"{fault.target} ended before it could be paused", "see `drillyard status`")


async def _is_paused(site: Site, fault: Fault, undo: Undo) -> str:
    return f"{name_of(undo)} is stopped" if is_stopped(site, undo) else ""


async def _continue(site: Site, undo: Undo) -> None:
    await send(site, undo, signal.SIGCONT)


async def _goes_on(site: Site, undo: Undo) -> bool:
    return not is_stopped(site, undo)


# ---- stutter ----


async def _member(site: Site, fault: Fault) -> Undo:
    if float(fault.options["stop_ms"]) > MOST_STOP_MS:
        raise FaultRefused(f"stutter stops a process for at most {MOST_STOP_MS:g} ms", "use `pause` for longer")
    return {"member": _running(site, fault).name}


async def _nothing(site: Site, fault: Fault, undo: Undo) -> None:
    """`_stutter` begins at once."""


async def _stutter(site: Site, fault: Fault, undo: Undo) -> bool:
    """The member's process of the moment: a slow disk does not get faster by a restart."""
    member = site.member(fault.target)
    stop_s, run_s = (float(fault.options[name]) / 1000 for name in ("stop_ms", "run_ms"))
    over = time.monotonic() + STUTTER_S
    while member.running and time.monotonic() < over:
        if not await send(site, run_of(member), signal.SIGSTOP):
            break
        try:
            await asyncio.sleep(stop_s)
        finally:
            await send(site, run_of(member), signal.SIGCONT)
        await asyncio.sleep(run_s)
    return False


async def _is_slow(site: Site, fault: Fault, undo: Undo) -> str:
    run = run_of(site.member(fault.target))
    stopped = 0
    for _ in range(SAMPLES):
        stopped += is_stopped(site, run)
        await asyncio.sleep(SAMPLE_S)
    return f"{name_of(run)} is stopped {100 * stopped // SAMPLES} % of the time" if stopped else ""


async def _continue_member(site: Site, undo: Undo) -> None:
    member = site.member(undo["member"])
    if member.running:
        await send(site, run_of(member), signal.SIGCONT)


async def _member_goes_on(site: Site, undo: Undo) -> bool:
    member = site.member(undo["member"])
    return not member.running or not is_stopped(site, run_of(member))


KINDS = (
    FaultKind(
        name="kill",
        about="End a member's process at once, as a crash does (SIGKILL).",
        target="a member",
        seen="The member does not run. `status` shows an unexpected exit by signal 9.",
        undone_by="The member is started again. Starting it yourself ends the fault too, unless it is repeated.",
        plan=_run,
        inject=_kill,
        effect=_is_killed,
        undo=_start,
        is_undone=_runs_again,
        things=_things,
        hold=_kill_again,
        hold_every_s=0.2,
        is_undone_by_start=True,
        silences=_target,
        options=(FaultOption("every_s", 0.0, "Kill it again whenever it has run this long; 0: only once."),),
    ),
    FaultKind(
        name="pause",
        about="Stop a member's process (SIGSTOP): it keeps its connections and answers nothing.",
        target="a member",
        seen="The member is shown as paused, and does not answer.",
        undone_by="The process goes on. `drillyard resume`, or a restart of the member, ends the fault too.",
        plan=_run,
        inject=_pause,
        effect=_is_paused,
        undo=_continue,
        is_undone=_goes_on,
        things=_things,
        silences=_target,
    ),
    FaultKind(
        name="stutter",
        about="Stop and continue a member's process many times a second: a slow disk, or too little CPU.",
        target="a member",
        seen="The member runs and answers, but slowly; its log complains of late ticks and slow writes.",
        undone_by="The process goes on. A restart does not help: the new process is as slow.",
        plan=_member,
        inject=_nothing,
        effect=_is_slow,
        undo=_continue_member,
        is_undone=_member_goes_on,
        things=_things,
        hold=_stutter,
        hold_every_s=0.0,
        is_local=True,
        options=(
            FaultOption("stop_ms", 90.0, "How long it is stopped each time.", least=1.0),
            FaultOption("run_ms", 10.0, "How long it runs in between.", least=1.0),
        ),
    ),
)
