"""Faults that signal a member's process: `kill`, `pause` and `stutter`.

Signals are sent directly to the process, not through the keeper (the cluster's supervisor process). A request queued
at the keeper could otherwise be carried out after the fault has been undone.
"""

from __future__ import annotations

from drillyard.access import ClusterAccess
from drillyard.faults.fault import Fault, FaultFailed, FaultKind, FaultOption, FaultRefused, Undo
from drillyard.model.deployment import Operation, format_name_option
from drillyard.model.member import Ability, DeployedMember
from drillyard.runtimes.contract import Run, RunState
from drillyard.system.waiting import Deadline, poll_until

EXIT_TIMEOUT_S = 10.0
MAX_STOP_MS = 200.0  # a process that is suspended for longer than this is reported as paused


def _is_in_state(cluster: ClusterAccess, run: Run, state: RunState) -> bool:
    return cluster.process_control.state(cluster.deployment, run) is state


async def _send_signal(cluster: ClusterAccess, run: Run, operation: Operation) -> bool:
    return await cluster.process_control.send(cluster.deployment, run, operation)


async def kill_and_wait(cluster: ClusterAccess, run: Run) -> None:
    """Kill the process identified by `run` and wait until the runtime has noticed its exit."""

    async def has_exited() -> bool | None:
        member = (await cluster.refresh()).member(run["member"])
        return not member.running or cluster.process_control.current_run(member) != run or None

    await cluster.process_control.send(cluster.deployment, run, Operation.KILL)
    if not await poll_until(has_exited, Deadline.after(cluster.clock, EXIT_TIMEOUT_S)):
        raise FaultFailed(f"{run['member']} did not exit after being killed", "see `drillyard status`")


def _require_running_member(cluster: ClusterAccess, fault: Fault) -> DeployedMember:
    member, option = cluster.member(fault.target), format_name_option(cluster.name)
    if not member.running:
        raise FaultRefused(f"{member.name} is not running", f"start it first (`drillyard start {member.name}{option}`)")
    if member.paused:
        raise FaultRefused(f"{member.name} is paused", f"resume it first (`drillyard resume {member.name}{option}`)")
    return member


def _affected_resources(cluster: ClusterAccess, fault: Fault) -> tuple[str, ...]:
    return (f"the process of {fault.target}",)


def _unavailable_members(cluster: ClusterAccess, fault: Fault) -> tuple[str, ...]:
    return (fault.target,)


async def plan_process_fault(cluster: ClusterAccess, fault: Fault) -> Undo:
    return cluster.process_control.current_run(_require_running_member(cluster, fault))


# ---- kill ----


async def inject_kill(cluster: ClusterAccess, fault: Fault, undo: Undo) -> None:
    await _send_signal(cluster, undo, Operation.KILL)


async def measure_kill(cluster: ClusterAccess, fault: Fault, undo: Undo) -> str:
    return (
        f"{cluster.process_control.describe_run(undo)} was killed" if _is_in_state(cluster, undo, RunState.OVER) else ""
    )


async def _kill_again(cluster: ClusterAccess, fault: Fault, undo: Undo) -> bool:
    every_s = float(fault.options["every_s"])
    member = cluster.member(fault.target)
    if not every_s:
        is_ending = member.running and cluster.process_control.current_run(member) == undo
        return not is_ending and await is_member_restored(cluster, undo)
    if member.running and cluster.clock.now() - (member.started_at or 0.0) >= every_s:
        await _send_signal(cluster, cluster.process_control.current_run(member), Operation.KILL)
    return False


async def restart_if_down(cluster: ClusterAccess, undo: Undo) -> None:
    member = cluster.member(undo["member"])
    if not member.running and not is_deliberately_stopped(cluster, member):
        await cluster.runtime.operate_member(cluster.name, member.name, Operation.START)


async def is_member_restored(cluster: ClusterAccess, undo: Undo) -> bool:
    member = cluster.member(undo["member"])
    return (
        not _is_in_state(cluster, cluster.process_control.current_run(member), RunState.OVER)
        if member.running
        else is_deliberately_stopped(cluster, member)
    )


def is_deliberately_stopped(cluster: ClusterAccess, member: DeployedMember) -> bool:
    """True if the member, or the whole cluster, was stopped deliberately."""
    return (
        not cluster.deployment.can_start_members
        or cluster.deployment.is_stopping
        or (member.exit is not None and member.exit.asked)
    )


# ---- pause ----


async def _pause(cluster: ClusterAccess, fault: Fault, undo: Undo) -> None:
    if not await _send_signal(cluster, undo, Operation.PAUSE):
        raise FaultFailed(f"{fault.target} exited before it could be paused", "see `drillyard status`")


async def _measure_pause(cluster: ClusterAccess, fault: Fault, undo: Undo) -> str:
    """Wait for the runtime's report too. The keeper notices a signal late, and refuses `resume` until it has."""
    is_paused = _is_in_state(cluster, undo, RunState.PAUSED) and cluster.member(fault.target).paused
    return f"{cluster.process_control.describe_run(undo)} is suspended" if is_paused else ""


async def _resume_process(cluster: ClusterAccess, undo: Undo) -> None:
    await _send_signal(cluster, undo, Operation.RESUME)


async def _is_process_resumed(cluster: ClusterAccess, undo: Undo) -> bool:
    return not _is_in_state(cluster, undo, RunState.PAUSED)


# ---- stutter ----


async def _plan_stutter(cluster: ClusterAccess, fault: Fault) -> Undo:
    if float(fault.options["stop_ms"]) > MAX_STOP_MS:
        raise FaultRefused(
            f"stutter can suspend a process for at most {MAX_STOP_MS:g} ms at a time",
            "lower stop_ms, or use the `pause` fault",
        )
    return {"member": _require_running_member(cluster, fault).name}


async def _noop(cluster: ClusterAccess, fault: Fault, undo: Undo) -> None:
    """Do nothing. The `hold` callback runs immediately afterwards and starts suspending the process."""


async def _stutter(cluster: ClusterAccess, fault: Fault, undo: Undo) -> bool:
    """Repeatedly suspend and resume whichever process the member currently has.

    The fault therefore survives a restart of the member, as slow hardware would.
    """
    member = cluster.member(fault.target)
    stop_s, run_s = (float(fault.options[name]) / 1000 for name in ("stop_ms", "run_ms"))
    if member.running:
        await cluster.process_control.stutter(cluster.process_control.current_run(member), stop_s, run_s)
    return False


async def _measure_stutter(cluster: ClusterAccess, fault: Fault, undo: Undo) -> str:
    run = cluster.process_control.current_run(cluster.member(fault.target))
    share = await cluster.process_control.stopped_fraction(run)
    return f"{cluster.process_control.describe_run(run)} is suspended {100 * share:.0f} % of the time" if share else ""


async def _resume_member(cluster: ClusterAccess, undo: Undo) -> None:
    member = cluster.member(undo["member"])
    if member.running:
        await _send_signal(cluster, cluster.process_control.current_run(member), Operation.RESUME)


async def _is_member_resumed(cluster: ClusterAccess, undo: Undo) -> bool:
    member = cluster.member(undo["member"])
    return not member.running or not _is_in_state(cluster, cluster.process_control.current_run(member), RunState.PAUSED)


KINDS = (
    FaultKind(
        name="kill",
        about="Kill a member's process with SIGKILL, simulating a crash.",
        target="any member",
        seen="The member is down, and `drillyard status` shows that it was killed by signal 9.",
        undone_by="The member is restarted. Starting it yourself also ends the fault, unless `--every-s` is set.",
        plan=plan_process_fault,
        inject=inject_kill,
        effect=measure_kill,
        undo=restart_if_down,
        is_undone=is_member_restored,
        resources=_affected_resources,
        hold=_kill_again,
        hold_every_s=0.2,
        is_undone_by_start=True,
        unavailable=_unavailable_members,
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
        plan=plan_process_fault,
        inject=_pause,
        effect=_measure_pause,
        undo=_resume_process,
        is_undone=_is_process_resumed,
        resources=_affected_resources,
        unavailable=_unavailable_members,
    ),
    FaultKind(
        name="stutter",
        about="Suspend and resume a member many times per second, simulating CPU starvation or a slow disk.",
        target="any member",
        seen="The member responds slowly, and logs warnings about late ticks and slow writes.",
        undone_by="The process runs normally again. Restarting the member does not end the fault.",
        plan=_plan_stutter,
        inject=_noop,
        effect=_measure_stutter,
        undo=_resume_member,
        is_undone=_is_member_resumed,
        resources=_affected_resources,
        hold=_stutter,
        hold_every_s=0.1,
        effect_within_s=15.0,
        needs=frozenset({Ability.STUTTER}),
        options=(
            FaultOption(
                "stop_ms",
                90.0,
                f"How long the process is suspended in each cycle, in milliseconds (at most {MAX_STOP_MS:g}).",
                least=1.0,
            ),
            FaultOption("run_ms", 10.0, "How long the process runs in each cycle, in milliseconds.", least=1.0),
        ),
    ),
)
