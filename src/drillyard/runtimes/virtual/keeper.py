"""Start and stop the members of a virtual cluster, with the same journal records and errors as the local keeper."""

from __future__ import annotations

import asyncio
import signal
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial

from drillyard.errors import WrongState
from drillyard.model.deployment import Operation
from drillyard.runtimes import journal
from drillyard.runtimes.local.plans import STOP_ORDER, Plan
from drillyard.runtimes.local.spawn import write_restart_marker
from drillyard.runtimes.virtual.members import VirtualMemberProcess
from drillyard.runtimes.virtual.network import VirtualHost
from drillyard.system import environment
from drillyard.system.waiting import run_shielded

Records = asyncio.Queue["journal.Record"]


class VirtualKeeper:
    """Supervises a virtual cluster's members. `new_host` creates a simulated process on the named host."""

    def __init__(self, plan: Plan, new_host: Callable[[str], VirtualHost]) -> None:
        self.plan = plan
        self.state = journal.JournalState()
        self.records: list[journal.Record] = []
        self.runs: dict[str, VirtualMemberProcess] = {}  # running members, keyed by name
        self.strays: dict[str, VirtualHost] = {}  # keyed by the member whose port they occupy
        self.new_host = new_host
        self._subscribers: list[Records] = []
        self._exit_events: dict[str, asyncio.Event] = {}

    def record(self, what: str, member: str = "", **more: object) -> None:
        record = {"at": environment.now(), "what": what, **({"member": member} if member else {}), **more}
        self.state.apply(record)
        self.records.append(record)
        for subscriber in self._subscribers:
            subscriber.put_nowait(record)

    @contextmanager
    def subscription(self) -> Iterator[Records]:
        self._subscribers.append(records := Records())
        try:
            yield records
        finally:
            self._subscribers.remove(records)

    def start_all(self) -> None:
        self.record(journal.KEEPER_STARTED, keeper=environment.current().pid(), identity="", release=None)
        for member in self.plan.topology.members:
            self._start(member.name)

    async def stop_all(self) -> tuple[str, ...]:
        """Stop the stores and then PD. Return the names of the members that were running."""
        ran, self.state.is_closing = tuple(self.runs), True
        for role in sorted(STOP_ORDER, key=STOP_ORDER.__getitem__):
            names = [member.name for member in self.plan.topology.of_role(role) if member.name in self.runs]
            await asyncio.gather(*(self._stop(name, "down") for name in names))
        self.state.is_closing = False
        self.record(journal.KEEPER_STOPPED)
        return ran

    async def act(self, member: str, operation: Operation) -> None:
        """Apply an operation to a member. Raises WrongState if the member's current state does not allow it."""
        run = self.runs.get(member)
        if self.state.is_closing:
            raise WrongState("the cluster is stopping")
        if run is None and operation in (Operation.START, Operation.RESTART):
            self._start(member)
        elif run is None:
            raise WrongState(f"{member} is not running")
        elif operation is Operation.START:
            raise WrongState(
                f"{member} is stopping" if self.state.runs[member]["stopping"] else f"{member} is already running"
            )
        elif operation is Operation.KILL:
            self.record(journal.STOPPING, member, by=operation.value, pid=self._pid(member))
            run.exit(-signal.SIGKILL)
        elif operation in (Operation.STOP, Operation.RESTART):
            await run_shielded(self._stop(member, operation.value))
        elif not self.pause(member, is_paused=operation is Operation.PAUSE):
            raise WrongState(
                f"{member} is already paused" if operation is Operation.PAUSE else f"{member} is not paused"
            )

    def pause(self, member: str, *, is_paused: bool) -> bool:
        """Pause or resume a member. Return True if its state changed."""
        host = self.runs[member].host
        if is_paused:
            host.is_paused = True
        else:
            host.resume()
        if is_changed := bool(self.state.runs[member]["paused"]) != is_paused:
            self.record(journal.PAUSED if is_paused else journal.RESUMED, member, pid=self._pid(member))
        return is_changed

    def _pid(self, member: str) -> int:
        return self.runs[member].host.environment.pid()

    def _start(self, name: str) -> None:
        member = self.plan.topology.member(name)
        write_restart_marker(str(self.plan.out_path(name)))
        self.runs[name] = VirtualMemberProcess(
            self.plan, member, self.new_host(member.host), partial(self._on_exit, name)
        )
        self._exit_events[name] = asyncio.Event()
        self.record(journal.STARTED, name, pid=self._pid(name), identity="")

    async def _stop(self, member: str, by: str) -> None:
        if (run := self.runs.get(member)) is None:
            return
        ended = self._exit_events[member]
        self.record(journal.STOPPING, member, by=by, pid=self._pid(member))
        run.terminate()
        try:
            async with asyncio.timeout(self._grace_s(member)):
                await ended.wait()
        except TimeoutError:
            self.record(journal.ESCALATED, member)
            run.exit(-signal.SIGKILL)
        is_wanted_again = self.state.runs[member]["exit"]["by"] == Operation.RESTART and not self.state.is_closing
        if is_wanted_again and member not in self.runs:
            self._start(member)

    def _on_exit(self, member: str, code: int) -> None:
        pid, run = self._pid(member), self.state.runs[member]
        del self.runs[member]
        self.record(journal.EXITED, member, pid=pid, **journal.exit_fields(run, code, self._grace_s(member)))
        self._exit_events[member].set()

    def _grace_s(self, member: str) -> float:
        return self.plan.grace_s(self.plan.topology.member(member))
