"""Faults that signal a member's process: `kill`, `pause` and `stutter`.

Signals are sent directly to the process, not through the keeper (the cluster's supervisor process). A request queued
at the keeper could otherwise be carried out after the fault has been undone.
"""

from __future__ import annotations

from drillyard.access import ClusterAccess
from drillyard.faults.fault import Fault, FaultFailed, FaultKind, FaultOption, FaultRefused, Undo
from drillyard.model.deployment import Operation, name_option
from drillyard.model.member import Ability, DeployedMember
from drillyard.runtimes.contract import Run, RunState
from drillyard.system.waiting import Deadline, until

END_S = 10.0
MOST_STOP_MS = 200.0  # a process that is suspended for longer than this is reported as paused


def _is(cluster: ClusterAccess, run: Run, state: RunState) -> bool:
    return cluster.runs.state(cluster.deployment, run) is state


async def _send(cluster: ClusterAccess, run: Run, operation: Operation) -> bool:
    return await cluster.runs.send(cluster.deployment, run, operation)


async def end_run(cluster: ClusterAccess, run: Run) -> None:
    """Kill the process identified by `run` and wait until the runtime has noticed its exit."""

    async def has_ended() -> bool | None:
        member = (await cluster.refresh()).member(run["member"])
        return not member.running or cluster.runs.of(member) != run or None

    await cluster.runs.send(cluster.deployment, run, Operation.KILL)
    if not await until(has_ended, Deadline.after(cluster.clock, END_S)):
        raise FaultFailed(f"{run['member']} did not exit after being killed", "see `drillyard status`")


def _running(cluster: ClusterAccess, fault: Fault) -> DeployedMember:
    member, option = cluster.member(fault.target), name_option(cluster.name)
    if not member.running:
        raise FaultRefused(f"{member.name} is not running", f"start it first (`drillyard start {member.name}{option}`)")
    if member.paused:
        raise FaultRefused(f"{member.name} is paused", f"resume it first (`drillyard resume {member.name}{option}`)")
    return member


def _resources(cluster: ClusterAccess, fault: Fault) -> tuple[str, ...]:
    return (f"the process of {fault.target}",)


def _target(cluster: ClusterAccess, fault: Fault) -> tuple[str, ...]:
    return (fault.target,)


async def plan_run(cluster: ClusterAccess, fault: Fault) -> Undo:
    return cluster.runs.of(_running(cluster, fault))


# ---- kill ----


async def kill_run(cluster: ClusterAccess, fault: Fault, undo: Undo) -> None:
    await _send(cluster, undo, Operation.KILL)


async def is_killed(cluster: ClusterAccess, fault: Fault, undo: Undo) -> str:
    return f"{cluster.runs.title(undo)} was killed" if _is(cluster, undo, RunState.OVER) else ""


async def _kill_again(cluster: ClusterAccess, fault: Fault, undo: Undo) -> bool:
    every_s = float(fault.options["every_s"])
    member = cluster.member(fault.target)
    if not every_s:
        is_ending = member.running and cluster.runs.of(member) == undo
        return not is_ending and await runs_again(cluster, undo)
    if member.running and cluster.clock.now() - (member.started_at or 0.0) >= every_s:
        await _send(cluster, cluster.runs.of(member), Operation.KILL)
    return False


async def start_again(cluster: ClusterAccess, undo: Undo) -> None:
    member = cluster.member(undo["member"])
    if not member.running and not is_wanted_down(cluster, member):
        await cluster.runtime.act(cluster.name, member.name, Operation.START)


async def runs_again(cluster: ClusterAccess, undo: Undo) -> bool:
    member = cluster.member(undo["member"])
    return (
        not _is(cluster, cluster.runs.of(member), RunState.OVER) if member.running else is_wanted_down(cluster, member)
    )


def is_wanted_down(cluster: ClusterAccess, member: DeployedMember) -> bool:
    """True if the member, or the whole cluster, was stopped deliberately."""
    return (
        not cluster.deployment.can_start_members
        or cluster.deployment.is_stopping
        or (member.exit is not None and member.exit.asked)
    )


# ---- pause ----


async def _pause(cluster: ClusterAccess, fault: Fault, undo: Undo) -> None:
    if not await _send(cluster, undo, Operation.PAUSE):
        raise FaultFailed(f"{fault.target} exited before it could be paused", "see `drillyard status`")


async def _is_paused(cluster: ClusterAccess, fault: Fault, undo: Undo) -> str:
    return f"{cluster.runs.title(undo)} is suspended" if _is(cluster, undo, RunState.PAUSED) else ""


async def _continue(cluster: ClusterAccess, undo: Undo) -> None:
    await _send(cluster, undo, Operation.RESUME)


async def _goes_on(cluster: ClusterAccess, undo: Undo) -> bool:
    return not _is(cluster, undo, RunState.PAUSED)


# ---- stutter ----


async def _member(cluster: ClusterAccess, fault: Fault) -> Undo:
    if float(fault.options["stop_ms"]) > MOST_STOP_MS:
        raise FaultRefused(
            f"stutter can suspend a process for at most {MOST_STOP_MS:g} ms at a time",
            "lower stop_ms, or use the `pause` fault",
        )
    return {"member": _running(cluster, fault).name}


async def _nothing(cluster: ClusterAccess, fault: Fault, undo: Undo) -> None:
    """Do nothing. The `hold` callback starts the stutter immediately."""


async def _stutter(cluster: ClusterAccess, fault: Fault, undo: Undo) -> bool:
    """Apply the stutter to the member's current process, so that it persists across restarts like slow hardware."""
    member = cluster.member(fault.target)
    stop_s, run_s = (float(fault.options[name]) / 1000 for name in ("stop_ms", "run_ms"))
    if member.running:
        await cluster.runs.stutter(cluster.runs.of(member), stop_s, run_s)
    return False


async def _is_slow(cluster: ClusterAccess, fault: Fault, undo: Undo) -> str:
    run = cluster.runs.of(cluster.member(fault.target))
    share = await cluster.runs.stopped_share(run)
    return f"{cluster.runs.title(run)} is suspended {100 * share:.0f} % of the time" if share else ""


async def _continue_member(cluster: ClusterAccess, undo: Undo) -> None:
    member = cluster.member(undo["member"])
    if member.running:
        await _send(cluster, cluster.runs.of(member), Operation.RESUME)


async def _member_goes_on(cluster: ClusterAccess, undo: Undo) -> bool:
    member = cluster.member(undo["member"])
    return not member.running or not _is(cluster, cluster.runs.of(member), RunState.PAUSED)


KINDS = (
    FaultKind(
        name="kill",
        about="Kill a member's process with SIGKILL, simulating a crash.",
        target="any member",
        seen="The member is down, and `drillyard status` shows that it was killed by signal 9.",
        undone_by="The member is restarted. Starting it yourself also ends the fault, unless `--every-s` is set.",
        plan=plan_run,
        inject=kill_run,
        effect=is_killed,
        undo=start_again,
        is_undone=runs_again,
        resources=_resources,
        hold=_kill_again,
        hold_every_s=0.2,
        is_undone_by_start=True,
        unavailable=_target,
        options=(
            FaultOption(
                "every_s",
                0.0,
                "Kill the member again whenever it has been running for this many seconds. Use 0 to kill it only once.",
            ),
        ),
    ),
    FaultKind(
        name="pause",
        about="Freeze a member's process with SIGSTOP.",
        target="any member",
        seen="The member is reported as paused. Its connections stay open, but it does not respond.",
        undone_by="The process is resumed. Running `drillyard resume` or restarting the member also ends the fault.",
        plan=plan_run,
        inject=_pause,
        effect=_is_paused,
        undo=_continue,
        is_undone=_goes_on,
        resources=_resources,
        unavailable=_target,
    ),
    FaultKind(
        name="stutter",
        about="Suspend and resume a member many times per second, simulating CPU starvation or a slow disk.",
        target="any member",
        seen="The member responds slowly, and logs warnings about late ticks and slow writes.",
        undone_by="The process runs normally again. Restarting the member does not end the fault.",
        plan=_member,
        inject=_nothing,
        effect=_is_slow,
        undo=_continue_member,
        is_undone=_member_goes_on,
        resources=_resources,
        hold=_stutter,
        hold_every_s=0.1,
        effect_within_s=15.0,
        needs=frozenset({Ability.STUTTER}),
        options=(
            FaultOption(
                "stop_ms",
                90.0,
                f"How long the process is suspended in each cycle, in milliseconds (at most {MOST_STOP_MS:g}).",
                least=1.0,
            ),
            FaultOption("run_ms", 10.0, "How long the process runs in each cycle, in milliseconds.", least=1.0),
        ),
    ),
)
