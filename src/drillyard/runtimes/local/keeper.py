"""The keeper: a small supervisor process that starts a local cluster's members and records their exits.

Usage: `python -P -m drillyard.runtimes.local.keeper DIRECTORY COMMAND_FD READY_FD [LIFELINE_FD]`

The keeper daemonises, takes the keeper lock for its lifetime, and starts the members in `launch.json`. It then
unlocks COMMAND_FD, writes one byte to READY_FD, and serves JSON Lines requests on a Unix socket. COMMAND_FD is the
launching command's lock, shared so that start-up stays exclusive even if that command is killed. EOF on the
LIFELINE_FD pipe means that the owning process has exited, and the keeper then stops the cluster.

Design constraints:

- It is single-threaded, because Linux ties the members' lifetime to the thread that started them.
- It signals only its own unreaped children, so PID reuse is not a risk.
- It journals each stop request before sending the signal, and each exit before reporting it.
- It never polls. To stay small, it uses neither asyncio nor third-party packages.
- It is not in the data path, knows nothing about PD or TiKV, and restarts members only on request.
"""

from __future__ import annotations

import contextlib
import fcntl
import json
import os
import selectors
import signal
import socket
import sys
import time
from pathlib import Path
from typing import TYPE_CHECKING

from drillyard.runtimes import journal
from drillyard.runtimes.local import fork_server
from drillyard.runtimes.local.connections import KeeperConnection
from drillyard.runtimes.local.spawn import NOT_STARTED, SECRET_FILE, KeeperWatchdog, spawn, write_restart_marker
from drillyard.system import release
from drillyard.system.processes import identity
from drillyard.wire.controls import SECRET_FILE_VARIABLE

if TYPE_CHECKING:
    from collections.abc import Callable

    from drillyard.runtimes.journal import Record

LOCK_TIMEOUT_S = 10  # another command may be cleaning up after a dead keeper
BRIEF_STOP_S = 0.25  # an external SIGSTOP shorter than this counts as slowness, not as a pause


class KeeperRequestError(Exception):
    """The request is not valid in the current state. The message is returned to the client."""


class PendingKeeperRequest:
    """A client request that is waiting for a member event. `wanted` is the event that completes the request."""

    def __init__(self, answer: Callable[[Record], None], member: str, wanted: str) -> None:
        self.answer = answer
        self.member = member
        self.wanted = wanted


class Keeper:
    def __init__(self, launch: Record, journal_file: journal.Journal, lock: int, path: Path | None = None) -> None:
        self.path = path  # launch.json, which is reloaded when members are added or removed
        self.specs: dict[str, Record] = {spec["name"]: spec for spec in launch["members"]}
        self.guard = KeeperWatchdog(lock) if launch["guard"] == "pipe" else None
        self.state = journal.JournalState()
        self.journal_file = journal_file
        self.clients: list[KeeperConnection] = []
        self.waiters: list[PendingKeeperRequest] = []
        self.deadlines: dict[str, float] = {}  # member -> end of its grace period
        self.stops: dict[str, float] = {}  # member -> time at which an external SIGSTOP counts as a pause
        self.restarting: set[str] = set()
        # Callbacks waiting for the cluster to stop. None until shutdown begins.
        self.closing: list[Callable[[Record], None]] | None = None
        self.stopped: list[str] = []
        self.killed: list[str] = []
        self.closed_by = "down"
        self.is_done = False
        self.selector = selectors.DefaultSelector()

    def record(self, what: str, member: str = "", **more: object) -> None:
        record = self.journal_file.write(what, member, **more)
        self.state.apply(record)
        for client in self.clients:
            if client.is_subscriber and member:
                client.send({"event": record})
        settled = [w for w in self.waiters if w.member == member and (what == w.wanted or what == journal.EXITED)]
        for waiter in settled:
            if what == journal.EXITED and waiter.wanted == journal.STARTED and self._will_restart(member):
                continue  # this exit is the first half of a restart
            self.waiters.remove(waiter)
            happened = what == waiter.wanted
            waiter.answer({"ok": True, "record": record} if happened else {"ok": False, "error": f"{member} exited"})

    def _will_restart(self, member: str) -> bool:
        return member in self.restarting and self.closing is None

    def start(self, *members: str) -> None:
        for member in members:
            write_restart_marker(self.specs[member]["out"])
        together = [self.specs[member] for member in members if fork_server.can_start(self.specs[member]["argv"])]
        started = fork_server.start(together) if len(together) > 1 and self.guard is None else {}
        for member in members:  # spawn all members before journalling, so that a slow fsync delays none of them
            if member in started:
                continue
            spec = self.specs[member]
            try:
                started[member] = pid = spawn(spec["argv"], spec["out"], dies_with_us=self.guard is None)
            except OSError as error:  # out of processes or memory; the other members keep running
                how = {"pid": None, "code": NOT_STARTED, "signal": None, "asked": False}
                why = {"by": journal.NEVER_STARTED, "error": str(error), "note": f"could not be started: {error}"}
                self.record(journal.EXITED, member, **how, **why)
                continue
            if self.guard is not None:
                self.guard.watch(pid)
        for member, pid in started.items():
            self.record(journal.STARTED, member, pid=pid, identity=identity(pid))

    def reap(self) -> None:
        """Record every child process that has exited, stopped or continued."""
        while True:
            pid = 0
            with contextlib.suppress(ChildProcessError):
                pid, status = os.waitpid(-1, os.WNOHANG | os.WUNTRACED | os.WCONTINUED)
            if pid == 0:
                return
            member = next((name for name, run in self.state.runs.items() if run["pid"] == pid), None)
            if member is None:
                continue
            if os.WIFSTOPPED(status) or os.WIFCONTINUED(status):
                self._on_stop_or_continue(member, pid, is_stop=os.WIFSTOPPED(status))
            else:
                self._on_exit(member, pid, os.waitstatus_to_exitcode(status))

    def _on_stop_or_continue(self, member: str, pid: int, *, is_stop: bool) -> None:
        """Handle a member being stopped or continued by a signal.

        A SIGSTOP from another process is recorded as a pause only if the member stays stopped for `BRIEF_STOP_S`.
        Otherwise a stutter fault, which stops a member many times a second, would flood the journal.
        """
        is_asked = any(waiter.member == member and waiter.wanted == journal.PAUSED for waiter in self.waiters)
        if is_stop and not is_asked:
            self.stops[member] = time.monotonic() + BRIEF_STOP_S
            return
        self.stops.pop(member, None)
        if is_stop != self.state.runs[member]["paused"]:
            self.record(journal.PAUSED if is_stop else journal.RESUMED, member, pid=pid)

    def record_external_pauses(self) -> float | None:
        """Record a pause for each member that another process has kept stopped for `BRIEF_STOP_S`.

        Return the seconds until the next stopped member reaches that threshold, or None if no such member is left.
        """
        now = time.monotonic()
        for member in [name for name, due in self.stops.items() if due <= now]:
            del self.stops[member]
            self.record(journal.PAUSED, member, pid=self.state.runs[member]["pid"])
        return min(self.stops.values()) - now if self.stops else None

    def _on_exit(self, member: str, pid: int, code: int) -> None:
        run, spec = self.state.runs[member], self.specs[member]
        self.deadlines.pop(member, None)
        self.stops.pop(member, None)
        if self.guard is not None:
            self.guard.forget(pid)
        self.record(journal.EXITED, member, pid=pid, **journal.exit_fields(run, code, spec["grace_s"]))
        is_wanted_again = self._will_restart(member)
        self.restarting.discard(member)
        if is_wanted_again:
            self.start(member)
        if self.closing is not None:
            self._stop_next_rank()

    def handle(self, client: KeeperConnection, line: bytes) -> None:
        try:
            request = json.loads(line)
            number, do = request["id"], str(request["do"])
        except (ValueError, KeyError, TypeError):
            client.send({"id": None, "ok": False, "error": "malformed request"})
            return

        def send_reply(reply: Record) -> None:
            client.send({"id": number, **reply})

        try:
            if do in ("status", "subscribe"):
                client.is_subscriber = client.is_subscriber or do == "subscribe"
                send_reply({"ok": True, "runs": self.state.runs, "closing": self.closing is not None})
            elif do == "stop-all":
                self.stop_all(send_reply)
            elif do == "reload":
                self.reload()
                send_reply({"ok": True})
            else:
                self._handle_member_request(do, str(request.get("member")), send_reply)
        except KeeperRequestError as refusal:
            send_reply({"ok": False, "error": str(refusal)})

    def reload(self) -> None:
        """Reload the member list without starting or stopping anything. Running members are never dropped."""
        if self.path is None:
            raise KeeperRequestError("there is no member list to reload")
        specs = {spec["name"]: spec for spec in json.loads(self.path.read_text())["members"]}
        for member in self.specs.keys() - specs.keys():
            if self.state.runs.get(member, journal.new_run_record())["pid"] is not None:
                specs[member] = self.specs[member]
            else:
                self.record(journal.REMOVED, member)
        self.specs = specs

    def _handle_member_request(self, do: str, member: str, answer: Callable[[Record], None]) -> None:
        if member not in self.specs:
            raise KeeperRequestError(f"there is no member {member!r}")
        if self.closing is not None:
            raise KeeperRequestError("the cluster is stopping")
        run = self.state.runs.get(member) or journal.new_run_record()
        if do in ("start", "restart") and run["pid"] is None:
            self.waiters.append(PendingKeeperRequest(answer, member, journal.STARTED))
            self.start(member)
        elif do == "start":
            raise KeeperRequestError(f"{member} is stopping" if run["stopping"] else f"{member} is already running")
        elif run["pid"] is None:
            raise KeeperRequestError(f"{member} is not running")
        elif do in ("stop", "restart", "kill"):
            self.waiters.append(
                PendingKeeperRequest(answer, member, journal.STARTED if do == "restart" else journal.EXITED)
            )
            (self.restarting.add if do == "restart" else self.restarting.discard)(member)
            self.stop_member(member, do, signal.SIGKILL if do == "kill" else signal.SIGTERM)
        elif do in ("pause", "resume"):
            is_pause = do == "pause"
            if run["paused"] == is_pause:
                raise KeeperRequestError(f"{member} is already paused" if is_pause else f"{member} is not paused")
            self.waiters.append(PendingKeeperRequest(answer, member, journal.PAUSED if is_pause else journal.RESUMED))
            os.kill(run["pid"], signal.SIGSTOP if is_pause else signal.SIGCONT)
        else:
            raise KeeperRequestError(f"unknown operation {do!r}")

    def stop_member(self, member: str, by: str, number: int) -> None:
        """Record the stop request in the journal, then signal the member."""
        run = self.state.runs[member]
        self.record(journal.STOPPING, member, by=by, pid=run["pid"])
        os.kill(run["pid"], number)
        if number == signal.SIGTERM:
            os.kill(run["pid"], signal.SIGCONT)  # a paused member cannot handle SIGTERM
            self.deadlines.setdefault(member, time.monotonic() + self.specs[member]["grace_s"])

    def kill_overdue_members(self) -> float | None:
        """Kill members whose grace period has expired. Return the seconds until the next deadline, or None."""
        now = time.monotonic()
        for member in [name for name, deadline in self.deadlines.items() if deadline <= now]:
            del self.deadlines[member]
            self.record(journal.ESCALATED, member)
            self.killed.append(member)
            os.kill(self.state.runs[member]["pid"], signal.SIGKILL)
        return min(self.deadlines.values()) - now if self.deadlines else None

    def stop_all(self, answer: Callable[[Record], None]) -> None:
        if self.closing is None:
            self.closing, self.stopped, self.killed = [], [], []
        self.closing.append(answer)
        self._stop_next_rank()

    def _stop_next_rank(self) -> None:
        """Stop the next group of members in the shutdown order. Stores depend on PD, so the stores go first."""
        running = [name for name, run in self.state.runs.items() if run["pid"] is not None]
        first = min((self.specs[name]["rank"] for name in running), default=None)
        for name in running:
            if self.specs[name]["rank"] == first and name not in self.stopped:
                self.stopped.append(name)
                self.stop_member(name, self.closed_by, signal.SIGTERM)
        if not running and not self.is_done:
            self.is_done = True
            self.journal_file.write(journal.KEEPER_STOPPED)
            for answer in self.closing or ():
                answer({"ok": True, "stopped": self.stopped, "killed": self.killed})

    def serve(self, listener: socket.socket, wakeups: socket.socket) -> None:
        self.selector.register(listener, selectors.EVENT_READ, self._accept)
        self.selector.register(wakeups, selectors.EVENT_READ, self._on_signal)
        while not self.is_done:
            waits = [wait for wait in (self.kill_overdue_members(), self.record_external_pauses()) if wait is not None]
            for key, _ in self.selector.select(max(0.0, min(waits)) if waits else None):
                key.data(key.fileobj)
            for client in [c for c in self.clients if not c.is_open]:
                self.clients.remove(client)
                self.selector.unregister(client.socket)
                client.socket.close()
            for client in self.clients:
                events = selectors.EVENT_READ | (selectors.EVENT_WRITE if client.unsent else 0)
                self.selector.modify(client.socket, events, self.selector.get_key(client.socket).data)
        for client in self.clients:
            if client.unsent:
                client.flush_blocking()

    def watch_owner(self, lifeline: int) -> None:
        self.selector.register(lifeline, selectors.EVENT_READ, self._on_owner_exit)

    def _on_owner_exit(self, lifeline: int) -> None:
        self.selector.unregister(lifeline)
        if self.closing is None:
            self.closed_by = "owner gone"
            self.stop_all(lambda _: None)

    def _accept(self, listener: socket.socket) -> None:
        try:
            client = KeeperConnection(listener.accept()[0])
        except OSError:  # the client left or file descriptors ran out; crashing here would kill the members
            return
        self.clients.append(client)
        self.selector.register(client.socket, selectors.EVENT_READ, lambda _: self._serve_client(client))

    def _serve_client(self, client: KeeperConnection) -> None:
        client.flush()
        for line in client.read_lines():
            self.handle(client, line)

    def _on_signal(self, wakeups: socket.socket) -> None:
        numbers = wakeups.recv(4096)
        self.reap()
        if signal.SIGTERM in numbers or signal.SIGINT in numbers:
            self.stop_all(lambda _: None)


def main(directory: Path, command: int, ready: int, *lifelines: int) -> None:
    os.umask(0o077)
    for handle in (command, ready, *lifelines):
        os.set_inheritable(handle, False)
    lock = os.open(directory / "keeper.lock", os.O_RDWR | os.O_CREAT, 0o600)
    signal.alarm(LOCK_TIMEOUT_S)
    fcntl.flock(lock, fcntl.LOCK_EX)
    signal.alarm(0)
    path = directory / "launch.json"
    launch = json.loads(path.read_text())
    journal_file = journal.Journal(directory / "journal.jsonl")
    keeper = Keeper(launch, journal_file, lock, path)
    wakeups, writer = socket.socketpair()
    writer.setblocking(False)
    signal.set_wakeup_fd(writer.fileno(), warn_on_full_buffer=False)
    signal.signal(signal.SIGHUP, signal.SIG_IGN)
    for number in (signal.SIGCHLD, signal.SIGTERM, signal.SIGINT):
        signal.signal(number, lambda *_: None)  # signals are handled through the wakeup socket
    Path(launch["socket"]).unlink(missing_ok=True)  # any existing socket is stale, since this process has the lock
    listener = socket.socket(socket.AF_UNIX)
    listener.bind(launch["socket"])
    listener.listen(64)
    os.environ[SECRET_FILE_VARIABLE] = str(directory / SECRET_FILE)
    os.environ[release.RELEASE_ENV_VAR] = ours = release.member_checksum()
    keeper.record(journal.KEEPER_STARTED, keeper=os.getpid(), identity=identity(os.getpid()), release=ours)
    keeper.start(*keeper.specs)
    # Unlock explicitly, because a member between fork and exec still has a copy of the descriptor.
    fcntl.flock(command, fcntl.LOCK_UN)
    os.close(command)
    with contextlib.suppress(BrokenPipeError):  # keep running even if the launching command was killed
        os.write(ready, b"!")
    os.close(ready)
    for lifeline in lifelines:
        keeper.watch_owner(lifeline)
    keeper.serve(listener, wakeups)
    Path(launch["socket"]).unlink(missing_ok=True)


if __name__ == "__main__":
    if os.fork() == 0:  # daemonise, so that the keeper outlives the command and has no controlling terminal
        main(Path(sys.argv[1]), *map(int, sys.argv[2:]))
