"""Run an emulated server on its own virtual event loop, with the same flags and configuration as a local process.

The server sees its files under `ROOT`, so its output does not depend on the location of the Drillyard home directory.
"""

from __future__ import annotations

import asyncio
import re
import signal
from collections.abc import Awaitable, Callable, Iterable
from pathlib import Path
from typing import cast

from drillyard.emulator.host.data_directory import Kind, StorageOpenError
from drillyard.emulator.host.flags import BadFlag
from drillyard.emulator.host.links import LinkFaultController
from drillyard.emulator.host.logs import Logger, open_log
from drillyard.emulator.host.member import ServerProcess, log_failure
from drillyard.emulator.host.signals import PD_SIGNALS, TIKV_SIGNALS
from drillyard.emulator.host.storage import Storage, StorageOptions
from drillyard.emulator.pd import server as pd_server
from drillyard.emulator.tikv import server as tikv_server
from drillyard.emulator.tikv.configuration import build_config
from drillyard.model.topology import Member, Role, ServerPaths
from drillyard.runtimes.local.plans import Plan
from drillyard.runtimes.local.spawn import SECRET_FILE
from drillyard.runtimes.virtual.network import Socket, VirtualHost
from drillyard.runtimes.virtual.storage import VirtualStorage

# RocksDB salts its checksums randomly, and the offsets in its files depend on the machine.
_VARYING_DETAILS = re.compile(r": stored.*?, computed = \d+(, type = \d+ ?)?| offset \d+ size \d+")
ROOT = Path("/srv/tikv")
START_S = 0.5  # simulated delay from process start to the first log line
BAD_FLAG = 2

Main = Callable[[ServerProcess], Awaitable[None]]


class VirtualMemberProcess:
    """A simulated server process. `on_end` is called with its exit code, or with -N if signal N killed it."""

    def __init__(self, plan: Plan, member: Member, host: VirtualHost, on_end: Callable[[int], None]) -> None:
        self.host = host
        self.storage: VirtualStorage | None = None
        self.links: LinkFaultController = _VirtualLinks()
        self._plan = plan
        self._member = member
        self._on_end = on_end
        self._log = open_log(plan.log_path(member.name))
        host.create_task(self._run_server())

    def terminate(self) -> None:
        """Simulate SIGTERM followed by SIGCONT."""
        if handler := self.host.signal_handlers.get(signal.SIGTERM):
            self.host.call_soon(handler)
            self.host.resume()
        else:
            self.exit(-signal.SIGTERM)

    def exit(self, code: int) -> None:
        """Exit immediately with `code`. Anything that the server does afterwards has no visible effect."""
        if not self.host.is_closed():
            self.host.close()
            self._log.close()
            if self.storage is not None:
                self.storage.close()
            self._on_end(code)

    async def _run_server(self) -> None:
        await asyncio.sleep(START_S)
        try:
            main = self._build_main()
            shell = _VirtualServerProcess(self, self._log, self._member.role, self._plan.directory)
            await shell.supervise(main)
        except BadFlag as error:
            self._fail(BAD_FLAG, str(error))
        except Exception as error:  # mirrors the top-level exception handler of a member process
            self._fail(1, log_failure(self._log, error))
        else:
            self._log.info("stopped")
            self.exit(shell.exit_code)

    def _fail(self, code: int, line: str) -> None:
        if not self.host.is_closed():
            with self._plan.out_path(self._member.name).open("a", encoding="utf-8") as out:
                out.write(f"{line}\n")
        self.exit(code)

    def _build_main(self) -> Main:
        plan, name, log = self._plan, self._member.name, self._log
        data, log_file = (ROOT / one.relative_to(plan.directory) for one in (plan.data_dir(name), plan.log_path(name)))
        flags = plan.topology.flags_of(self._member, ServerPaths(str(data), str(plan.config_path(name)), str(log_file)))
        if self._member.role is Role.PD:
            if (options := pd_server.parse_options(flags)) is None:
                raise BadFlag("these flags do not start a server")
            log.set_level(options.log_level)
            return pd_server.PdServer(options, log).main
        configuration = build_config(list(flags))
        log.set_level(configuration.log_level)
        tikv_server.log_start(log, configuration)
        return lambda shell: tikv_server.TikvServer(shell, configuration).run()


class _VirtualServerProcess(ServerProcess):
    """Simulates the operating system services that the server uses."""

    def __init__(self, run: VirtualMemberProcess, log: Logger, role: Role, directory: Path) -> None:
        super().__init__(
            log,
            PD_SIGNALS if role is Role.PD else TIKV_SIGNALS,
            run.links,
            (directory / SECRET_FILE).read_bytes(),
        )
        self._run = run
        self._directory = directory

    def open_storage(self, path: Path | str, kind: Kind, options: StorageOptions) -> Storage:
        place = self._directory / Path(path).relative_to(ROOT)
        try:
            storage = self._run.storage = VirtualStorage.open(place, kind, VirtualStorage.options_for(options))
        except StorageOpenError as error:  # the operator may read this error, so it has to be the same in every run
            reason = _VARYING_DETAILS.sub("", error.reason.replace(str(place), str(path)))
            raise StorageOpenError(error.cause, reason, error.fix) from None
        return storage

    def check_port_free(self, host: str, port: int) -> None:
        self._run.host.check_address_free((host, port))

    def freeze_gc(self) -> None:
        """Do nothing: garbage collection takes no virtual time, so it needs no tuning."""

    def exit(self, code: int) -> None:
        self._run.exit(code)


class _VirtualLinks(LinkFaultController):
    """Link rules for the virtual network, where a socket is identified by the PID of its process."""

    def socket_ids(self, pids: Iterable[int]) -> set[int]:
        return set(pids)

    def peer_socket_id(self, transport: asyncio.Transport) -> int:
        return cast(Socket, transport).peer.host.environment.pid()
