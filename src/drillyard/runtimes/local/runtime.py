"""Runtime that runs members as local processes, supervised by one keeper process per cluster.

A cluster's state lives in its keeper and in `deployments/<name>/` under the Drillyard home directory (plan.json,
journal.jsonl, data/, logs/, config/ and evidence/), so any number of commands can inspect it concurrently. Starting
or stopping a cluster takes its command lock, and `stop` verifies the cleanup. Ports are allocated under a lock shared
by all clusters. This module does not check the members' health.
"""

from __future__ import annotations

import asyncio
import contextlib
import ipaddress
import json
import signal
import sys
from collections import defaultdict
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

from drillyard.errors import (
    Busy,
    KeeperFailed,
    Misuse,
    NoSuchDeployment,
    NoSuchMember,
    PlanUnreadable,
    PortTaken,
    WrongState,
)
from drillyard.model.deployment import (
    DEFAULT_NAME,
    Deployment,
    LogTail,
    MemberEvent,
    Operation,
    RuntimeEventKind,
    StopReport,
    format_name_option,
)
from drillyard.model.member import DeployedMember
from drillyard.model.resize import has_same_members, with_kept_memberships
from drillyard.model.topology import Member, Role, Topology
from drillyard.runtimes import journal, logs, plan_files, release_check
from drillyard.runtimes.contract import MemberRoute, Notify, UpRequest
from drillyard.runtimes.home import Home, remove_data
from drillyard.runtimes.local import file_limits, keeper_client, plans
from drillyard.runtimes.local.addresses import check_urls
from drillyard.runtimes.local.controls import LocalClockControl
from drillyard.runtimes.local.disks import LocalDiskControl
from drillyard.runtimes.local.keeper_client import KeeperGone
from drillyard.runtimes.local.links import LocalLinkControl
from drillyard.runtimes.local.plans import Executable, Executables, Plan
from drillyard.runtimes.local.process_control import LocalProcessControl
from drillyard.runtimes.local.records import build_deployment, parse_events, parse_exit
from drillyard.runtimes.local.resizing import LocalResizer
from drillyard.runtimes.local.sockets import keeper_socket, relay_socket
from drillyard.runtimes.local.stray_processes import LocalStrayProcesses
from drillyard.runtimes.registry import LOCAL
from drillyard.system import ports, release
from drillyard.system.locks import command_lock
from drillyard.system.processes import identity, signal_if_same
from drillyard.system.waiting import CLOCK, Deadline, poll_until, run_shielded
from drillyard.wire import tls
from drillyard.wire.controls import STANDARD_HOST_VARIABLE

MEMBER_MARGIN_S = 10.0  # added to a member's grace period to get the request timeout
RELAY_EXIT_TIMEOUT_S = 10.0
STOP_MARGIN_S = 10.0  # added to the store and PD grace periods to get the shutdown timeout
KEEPER_EXIT_TIMEOUT_S = 5.0
GUARD = "pdeathsig" if sys.platform == "linux" else "pipe"  # how members are killed if the keeper dies


def create(home: Home) -> LocalRuntime:
    return LocalRuntime(home)


class LocalRuntime:
    """Manages the local clusters in one Drillyard home directory. Its methods can be called from any event loop."""

    def __init__(self, home: Path | Home | None = None) -> None:
        self.home = home if isinstance(home, Home) else Home(home)
        self._port_reservations: dict[
            str, ports.PortReservation
        ] = {}  # port reservations of clusters that are planned but not started
        self._links: dict[str, LocalLinkControl] = defaultdict(LocalLinkControl)
        self._disks: dict[str, LocalDiskControl] = {}

    def load_plan(self, name: str = DEFAULT_NAME) -> Plan | None:
        """Return the cluster's stored plan, or None if the cluster does not exist."""
        return plans.load(self.home.directory(name))

    def cluster_names(self) -> tuple[str, ...]:
        """Return the names of all local clusters, including those with a corrupt plan."""
        return self.home.cluster_names(plans.FILE)

    async def prepare(self, request: UpRequest) -> Plan:
        if request.images is not None:
            raise Misuse(
                "the local runtime cannot run container images",
                "add `--runtime compose`, or specify an executable instead",
            )
        topology, binaries = request.topology, (request.pd_binary, request.tikv_binary)
        before, executables = self.load_plan(request.name), None
        if request.port is not None:
            topology = (topology or (before.asked if before else Topology.of())).with_pd_ports(request.port)
        if binaries != (None, None) or request.hides_host:
            pd, tikv = (Executable() if binary is None else Executable.real(binary) for binary in binaries)
            executables = Executables(pd, tikv, request.relays and binaries != (None, None), request.hides_host)
        elif request.relays and before is not None and before.executables != Executables():
            executables = replace(before.executables, has_relays=True)
        return await self.plan(topology, request.name, executables)

    async def plan(
        self,
        topology: Topology | None = None,
        name: str = DEFAULT_NAME,
        executables: Executables | None = None,
    ) -> Plan:
        """Choose and reserve the ports, and save the cluster's plan.

        An existing cluster keeps its ports and data, and its plan is reused if nothing new is requested. If
        `topology` has the same members as before, its timing profile, flags and settings replace the stored ones. If
        it has different members and the cluster already has data, the request is rejected.
        """
        before = self.load_plan(name)
        if before is not None and topology is None and executables in (None, before.executables):
            return before
        if before is not None and topology == before.asked and executables in (None, before.executables):
            return before
        if before is not None and await self._is_up(before):
            if topology is not None and has_same_members(before.topology, topology):
                check_urls(before, topology)  # report address conflicts first, because `down` would not fix them
            raise plan_files.already_running_error(name, before.topology, topology)
        asked = topology or (before.asked if before else Topology.of())
        chosen = executables or (before.executables if before else Executables())
        return await asyncio.to_thread(self._make_plan, name, asked, chosen)

    def _make_plan(self, name: str, asked: Topology, executables: Executables) -> Plan:
        for member in asked.members:
            if not _is_loopback(member.host):
                wrong = f"{member.name}: host {member.host!r} is not a loopback address"
                raise Misuse(wrong, "use 127.0.0.1, because a local cluster is reachable only from this machine")
        with self.home.planning_lock(), contextlib.ExitStack() as held:
            before = self.load_plan(name)
            kept = {}
            if before is not None:
                # Another command may have just saved the same plan.
                if (before.asked, before.executables) == (asked, executables):
                    return before
                held.enter_context(command_lock(before.directory, "start"))
                if keeper_client.is_alive(before.directory):
                    raise plan_files.already_running_error(name, before.topology, asked)
                if not has_same_members(before.topology, asked) and any(before.directory.glob("data/*")):
                    raise plan_files.different_members_error(name, before.topology, asked)
                check_urls(before, asked)
                kept = {(m.name, purpose): port for m in before.topology.members for purpose, port in m.ports.items()}
            self._port_reservations.pop(name, None)
            hold = ports.PortReservation()
            settled = ports.assign(asked, self.home.reserved_ports(name), kept, hold)
            if before is not None:
                settled = with_kept_memberships(settled, before.topology)
            self._port_reservations[name] = hold
            data_dirs = before.data_dirs if before else {}
            made = Plan(name, self.home.directory(name), asked, settled, executables, data_dirs)
            plans.save(made)
            return made

    async def start(self, plan: Plan, notify: Notify = lambda _: None) -> Deployment:
        """Start all members, without waiting for them to become healthy.

        If any member is still running, the cluster is left unchanged, so that the user can investigate members that
        have crashed. If all members have exited, they are restarted.
        """
        with command_lock(plan.directory, "start") as lock:
            if _comparison_key(self.load_plan(plan.name) or plan) != _comparison_key(plan):
                raise Busy(f"another command has just changed the plan of {plan.name!r}", "try again")
            await run_shielded(self._start(plan, lock))
        return await self.deployment(plan.name)

    async def _start(self, plan: Plan, lock: int) -> None:
        state = await self._read_state(plan.directory)
        is_idle = all(run["pid"] is None for run in state.runs.values())
        if state.keeper is not None and is_idle and state.keeper.get("release") != release.member_checksum():
            state.is_closing = True  # replace the idle keeper with one from this release
        if state.is_closing:  # finish any shutdown in progress before starting again
            await self._stop_keeper(plan.directory, state)
        if state.keeper is None or state.is_closing:
            await asyncio.to_thread(self._launch, plan, lock)
        elif is_idle:
            for member in plan.topology.members:
                await self._send_to_keeper(plan, "start", member.name)

    def _launch(self, plan: Plan, lock: int) -> None:
        for role in Role:
            if plan.topology.of_role(role):
                plan.executables.for_role(role).check()
        reserved = self.home.reserved_ports(plan.name)
        ports.check_free(plan.topology.members, reserved)
        if not (plan.directory / plans.FILE).exists():
            plans.save(plan)
        socket = keeper_socket(plan.directory)
        plan.write_files(socket, GUARD)
        file_limits.check(plan, plan.topology.members)
        hold = self._port_reservations.pop(plan.name, None) or ports.PortReservation()
        for member in plan.topology.members:
            for port in member.ports.values():
                hold.reserve(member.host, port)
        variables = {STANDARD_HOST_VARIABLE: "1", "TZ": "UTC"} if plan.executables.hides_host else {}
        try:
            keeper_client.launch(plan.directory, lock, hold.handles, self.home.owner_exit_fd(plan.name), variables)
        finally:
            hold.release()

    async def deployment(self, name: str = DEFAULT_NAME) -> Deployment:
        """Return the cluster's current state, cleaning up first if its keeper has died."""
        plan = self.require_plan(name)
        for member in plan.topology.members:
            paths = member.tls_paths
            tls.configure_addresses(member.addresses.values(), tls.TlsFiles(*paths) if paths else None)
        return build_deployment(LOCAL, plan, await self._read_state(plan.directory))

    async def operate_member(self, name: str, member: str, operation: Operation) -> DeployedMember:
        """Send the operation to the keeper, and return the member's new state.

        Starting a member is rejected if another process is using one of its ports. Otherwise the member would just
        exit, and the user would not learn which process holds the port.
        """
        plan = self.require_plan(name)
        state = await self._read_state(plan.directory)
        run = state.runs.get(member)
        if operation in (Operation.START, Operation.RESTART):
            release_check.check_release_before_start(build_deployment(LOCAL, plan, state), member)
        if operation in (Operation.START, Operation.RESTART) and run is not None and run["pid"] is None:
            await _check_ports(
                plan.topology.member(member), RELAY_EXIT_TIMEOUT_S if plan.executables.has_relays else 0.0
            )
        await self._request_operation(name, operation.value, member)
        return (await self.deployment(name)).member(member)

    async def watch(self, name: str = DEFAULT_NAME) -> AsyncGenerator[MemberEvent, None]:
        """Stream member events until the cluster is down.

        The stream begins with a replay of each member's current state, so no change since an earlier status query is
        missed. If the keeper dies, the stream ends with the exits that were recorded during cleanup.
        """
        plan = self.require_plan(name)
        state = await self._read_state(plan.directory)
        seen = journal.JournalState()
        while state.keeper is not None:  # the keeper disconnects slow clients, so resubscribe while it is alive
            with contextlib.suppress(KeeperGone):
                messages = keeper_client.subscribe(keeper_socket(plan.directory))
                async with contextlib.aclosing(messages):
                    async for message in messages:
                        for event in parse_events(name, seen, message):
                            yield event
            state = await self._read_state(plan.directory)
        for member, run in seen.runs.items():
            after = state.runs.get(member)
            if run["pid"] is not None and after is not None and after["pid"] is None and after["exit"] is not None:
                yield MemberEvent(
                    name, member, RuntimeEventKind.EXITED, after["exit"]["at"], run["pid"], parse_exit(after["exit"])
                )

    async def start_remaining(self, name: str) -> None:
        """Do nothing: all local members start together, and emulated stores retry until PD responds."""

    async def log_tails(self, name: str, member: str, lines: int, ended_at: float | None = None) -> tuple[LogTail, ...]:
        """Return the last lines of the member's log file and output file, with the most recently written file last."""
        found = (await self.deployment(name)).member(member)
        return tuple(
            LogTail(str(path), logs.tail_lines(path, lines))
            for path in logs.sort_by_mtime((found.log_path, found.out_path))
        )

    async def follow_logs(self, name: str, member: str | None) -> AsyncGenerator[tuple[str, str], None]:
        """Yield new lines from the members' log files and output files."""
        deployment = await self.deployment(name)
        chosen = deployment.members if member is None else (deployment.member(member),)
        files = [(one.name, path) for one in chosen for path in logs.sort_by_mtime((one.log_path, one.out_path))]
        async for line in logs.follow(files):
            yield line

    async def diagnostics(self, name: str) -> dict[str, bytes]:
        """Collect the logs, configuration files, plan and journal for an evidence bundle."""
        plan = self.require_plan(name)
        return await asyncio.to_thread(_collect_diagnostics, plan)

    @asynccontextmanager
    async def open_route(self, deployment: Deployment) -> AsyncIterator[MemberRoute]:
        """Provide a direct route, since local members listen on loopback."""
        yield MemberRoute()

    async def direct_route(self, deployment: Deployment) -> MemberRoute:
        return MemberRoute()

    async def prepare_faults(self) -> None:
        """Do nothing: local faults need no downloads."""

    def process_control(self, name: str) -> LocalProcessControl:
        return LocalProcessControl()

    def link_control(self, name: str) -> LocalLinkControl:
        return self._links[name]

    def disk_control(self, name: str) -> LocalDiskControl:
        return self._disks.setdefault(name, LocalDiskControl(self.home.directory(name)))

    def stray_processes(self, name: str) -> LocalStrayProcesses:
        return LocalStrayProcesses(self.home.directory(name))

    def clock_control(self, name: str) -> LocalClockControl:
        return LocalClockControl(self.home.directory(name))

    async def has_data(self, name: str) -> bool:
        return any(self.home.directory(name).glob("data/*"))

    def resizer(self, name: str) -> LocalResizer:
        return LocalResizer(self, name, GUARD)

    async def stop(self, name: str = DEFAULT_NAME, *, delete_data: bool = False) -> StopReport:
        """Stop the stores, then PD, then the keeper, and verify that nothing is left running.

        Data is kept unless `delete_data` is set. Also works if the cluster is already down, its keeper is dead or
        stuck, or its plan is corrupt or missing.
        """
        directory = self.home.directory(name)
        if not (directory / plans.FILE).exists() and not keeper_client.is_alive(directory):
            raise NoSuchDeployment(name, self.cluster_names())
        with command_lock(directory, "stop"):
            topology = None
            with contextlib.suppress(PlanUnreadable):
                plan = plans.load(directory)
                topology = plan.topology if plan else None
            known = _processes(journal.replay(journal.read(directory / "journal.jsonl")))
            before = await self._read_state(directory, may_kill=True)
            answer: dict[str, Any] = {"stopped": [], "killed": []}
            if before.keeper is not None:
                answer = await self._stop_keeper(directory, before)
            await _wait_for_relays(directory, topology)
            report = await asyncio.to_thread(_verify_cleanup, directory, known, topology)
            report = replace(report, stopped=tuple(answer["stopped"]), killed=tuple(answer["killed"]))
            if delete_data and report.is_clean:
                report = await asyncio.to_thread(remove_data, directory, report)
            return report

    async def _stop_keeper(self, directory: Path, state: journal.JournalState) -> dict[str, Any]:
        socket = keeper_socket(directory)
        patience = plans.longest_stop_s(directory) + STOP_MARGIN_S
        try:
            answer = await keeper_client.send_request(socket, "stop-all", timeout_s=patience)
        except KeeperGone:  # the keeper has died, or its socket file was deleted
            return await self._terminate_keeper(directory, state, signal.SIGTERM, patience)
        except KeeperFailed:
            return await self._terminate_keeper(directory, state, signal.SIGKILL, KEEPER_EXIT_TIMEOUT_S)
        keeper = _processes(state)[-1:]
        if await asyncio.to_thread(keeper_client.wait_for_exits, keeper, KEEPER_EXIT_TIMEOUT_S):
            await self._terminate_keeper(directory, state, signal.SIGKILL, KEEPER_EXIT_TIMEOUT_S)
        return answer

    async def _terminate_keeper(
        self, directory: Path, state: journal.JournalState, number: int, patience_s: float
    ) -> dict[str, Any]:
        """Terminate an unresponsive keeper with a signal, then kill any members that survive it."""
        for signal_number, wait_s in ((number, patience_s), (signal.SIGKILL, KEEPER_EXIT_TIMEOUT_S)):
            pid, known = _processes(state)[-1]
            if known is not None and signal_if_same(pid, known, signal_number):
                await asyncio.to_thread(keeper_client.wait_for_exits, [(pid, known)], wait_s)
        await asyncio.to_thread(keeper_client.clean_up_dead_keeper, directory)
        ran = [name for name, run in state.runs.items() if run["pid"] is not None]
        after = journal.replay(journal.read(directory / "journal.jsonl")).runs
        ended = {name: after[name]["exit"] for name in ran if after[name]["exit"] is not None}
        return {"stopped": ran, "killed": [name for name, end in ended.items() if end["code"] is None]}

    def require_plan(self, name: str) -> Plan:
        """Return the cluster's plan. Raises NoSuchDeployment if there is none."""
        plan = self.load_plan(name)
        if plan is None:
            raise NoSuchDeployment(name, self.cluster_names())
        return plan

    async def _is_up(self, plan: Plan) -> bool:
        return (await self._read_state(plan.directory)).keeper is not None

    async def _read_state(self, directory: Path, *, may_kill: bool = False) -> journal.JournalState:
        """Get the member state from the keeper. If no keeper is running, clean up and read the journal instead."""
        journal_path = directory / "journal.jsonl"
        deadline = asyncio.get_running_loop().time() + keeper_client.NO_SOCKET_S
        while True:
            if not keeper_client.is_alive(directory) and await asyncio.to_thread(
                keeper_client.clean_up_dead_keeper, directory
            ):
                return journal.replay(journal.read(journal_path))
            try:
                answer = await keeper_client.send_request(keeper_socket(directory), "status")
            except KeeperGone:
                if asyncio.get_running_loop().time() < deadline:
                    await asyncio.sleep(0.02)  # the keeper is still starting, or another command is cleaning up
                    continue
                if not may_kill:
                    raise KeeperFailed(
                        "the keeper process is running, but its socket is missing",
                        f"run `drillyard down{format_name_option(directory.name)}` to stop it",
                    ) from None
                return journal.replay(journal.read(journal_path))
            except KeeperFailed:
                if not may_kill:
                    raise
                return journal.replay(journal.read(journal_path))
            state = journal.replay(journal.read(journal_path))
            state.runs, state.is_closing = answer["runs"], answer["closing"]
            return state

    async def _request_operation(self, name: str, do: str, member: str) -> dict[str, Any]:
        plan = self.require_plan(name)
        try:
            plan.topology.member(member)
        except KeyError:
            known = tuple(m.name for m in plan.topology.members)
            raise NoSuchMember(name, member, known) from None
        if (await self._read_state(plan.directory)).keeper is None:
            raise WrongState(
                f"cluster {name!r} is down", f"bring it up first (`drillyard up{format_name_option(name)}`)"
            )
        return await self._send_to_keeper(plan, do, member)

    async def _send_to_keeper(self, plan: Plan, do: str, member: str) -> dict[str, Any]:
        if do in ("start", "restart") and plan.is_real_store(store := plan.topology.member(member)):
            file_limits.check(plan, [store], (await self.deployment(plan.name)).keeper_pid)
        patience = plan.grace_s(plan.topology.member(member)) + MEMBER_MARGIN_S
        socket = keeper_socket(plan.directory)
        try:
            answer = await keeper_client.send_request(socket, do, member, timeout_s=patience)
        except KeeperGone:
            raise KeeperFailed(
                f"the keeper process of {plan.name!r} exited during the request", "see `drillyard status`"
            ) from None
        record: dict[str, Any] = answer["record"]
        return record


def _comparison_key(plan: Plan) -> tuple[str, Executables]:
    """Return a key for comparing plans. Saving and reloading a plan does not change its key."""
    return json.dumps(plan_files.encode_topology(plan.topology), sort_keys=True), plan.executables


def _collect_diagnostics(plan: Plan) -> dict[str, bytes]:
    names = [member.name for member in plan.topology.members]
    kept = {f"deployment/{name}": plan.directory / name for name in (plans.FILE, "launch.json", "journal.jsonl")}
    kept |= {f"deployment/config/{path.name}": path for path in sorted(plan.directory.glob("config/*.toml"))}
    kept |= {f"logs/{path.name}": path for name in names for path in (plan.log_path(name), plan.out_path(name))}
    return {name: logs.head_and_tail(path) for name, path in kept.items() if path.is_file()}


def _is_loopback(host: str) -> bool:
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


def _processes(state: journal.JournalState) -> list[tuple[int, str | None]]:
    """Return the (PID, identity) of each of the cluster's processes, with the keeper last."""
    known = [(run["pid"], run["identity"]) for run in state.runs.values() if run["pid"] is not None]
    if state.keeper is not None:
        known.append((state.keeper["keeper"], state.keeper["identity"]))
    return known


async def _wait_for_relays(directory: Path, topology: Topology | None) -> None:
    """Wait for the relays, which exit and delete their sockets shortly after their servers exit."""
    sockets = [relay_socket(directory, member.name) for member in (topology.members if topology else ())]

    async def have_exited() -> bool | None:
        return not any(path.exists() for path in sockets) or None

    await poll_until(have_exited, Deadline.after(CLOCK, KEEPER_EXIT_TIMEOUT_S))
    for path in sockets:
        path.unlink(missing_ok=True)  # a relay that was killed leaves its socket behind


def _verify_cleanup(directory: Path, known: list[tuple[int, str | None]], topology: Topology | None) -> StopReport:
    """Report any of the cluster's processes, ports and sockets that remain after a stop.

    Ports that an unrelated program has since taken are ignored.
    """
    members = topology.members if topology else ()
    addresses = [(member.host, port) for member in members for port in member.ports.values()]
    socket = keeper_socket(directory)
    if not keeper_client.is_alive(directory):
        socket.unlink(missing_ok=True)  # a keeper that was killed leaves its socket behind
    kept = tuple(path for part in ("data", "logs", "evidence") if (path := directory / part).is_dir())
    return StopReport(
        name=directory.name,
        stopped=(),
        killed=(),
        left_pids=tuple(pid for pid, start in known if start is not None and identity(pid) == start),
        left_ports={
            port: ports.describe_owner(port)
            for host, port in addresses
            if not ports.is_free(host, port) and ports.has_listener_from_directory(port, directory)
        },
        left_paths=(socket,) if socket.exists() else (),
        kept=kept,
        checked_pids=tuple(pid for pid, _ in known),
        checked_ports=tuple(port for _, port in addresses),
    )


async def _check_ports(member: Member, patience_s: float) -> None:
    """Wait up to `patience_s` seconds for the member's ports to become free, or raise PortTaken.

    After a server exits, its relay holds the ports for a moment longer.
    """
    deadline = Deadline.after(CLOCK, patience_s)
    while True:
        try:
            return await asyncio.to_thread(ports.check_free, [member], {})
        except PortTaken:
            if deadline.left_s <= 0:
                raise
        await asyncio.sleep(0.02)
