"""One run of a member, which faults kill, pause and continue: a process of this machine, or a container.

Rules: a run is data, as an undo keeps it. It is never mistaken for a later run of the same member. Signals go straight
to the process or to Docker, and not through the runtime: so the runtime sees what it sees of a member that ends or
stops by itself.
"""

from __future__ import annotations

import signal
from typing import TYPE_CHECKING

from drillyard.runtimes.compose.docker import Docker
from drillyard.system.processes import identity, signal_if_same

if TYPE_CHECKING:
    from drillyard.faults.fault import Undo
    from drillyard.faults.site import Site
    from drillyard.model.member import DeployedMember

COMMANDS = {signal.SIGKILL: "kill", signal.SIGSTOP: "pause", signal.SIGCONT: "unpause"}  # of Docker


def run_of(member: DeployedMember) -> Undo:
    """The present run."""
    if member.container is not None:
        return {"member": member.name, "container": member.container.name, "run": member.container.run}
    return {"member": member.name, "pid": member.pid, "identity": member.identity}


def name_of(run: Undo) -> str:
    return f"container {run['container']}" if "container" in run else f"process {run['pid']}"


def is_over(site: Site, run: Undo) -> bool:
    if "container" not in run:
        return identity(run["pid"]) != str(run["identity"])
    member = site.member(run["member"])
    return not member.running or run_of(member) != run


def is_stopped(site: Site, run: Undo) -> bool:
    if is_over(site, run):
        return False
    if "container" in run:
        return site.member(run["member"]).paused
    import psutil

    try:
        return bool(psutil.Process(run["pid"]).status() == psutil.STATUS_STOPPED)
    except psutil.Error:
        return False


async def send(site: Site, run: Undo, number: signal.Signals) -> bool:
    """Kill it, stop it or let it go on. False: it was over."""
    if "container" not in run:
        return signal_if_same(run["pid"], run["identity"], number)
    if is_over(site, run):
        return False
    if number is not signal.SIGCONT or is_stopped(site, run):  # Docker refuses to continue what is not paused
        await Docker().run(COMMANDS[number], run["container"])
    return True
