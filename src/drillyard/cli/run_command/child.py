"""Runs the user's command as a shell would: in our process group, with our stdin, stdout and stderr."""

from __future__ import annotations

import asyncio
import contextlib
import errno
import os
import shutil
import signal
import subprocess
import sysconfig
from collections.abc import Callable, Mapping, Sequence

from drillyard.cli.run_command.group_signals import GroupSignalWitness
from drillyard.errors import DrillyardError
from drillyard.system.processes import identity

NOT_EXECUTABLE, NOT_FOUND, SIGNAL_BASE = 126, 127, 128  # the exit codes of a POSIX shell
KEYBOARD_SIGNALS = (signal.SIGINT, signal.SIGQUIT)
HANDLED_SIGNALS = (*KEYBOARD_SIGNALS, signal.SIGTERM, signal.SIGHUP)
NO_SIGNAL = 0  # `kill` delivers nothing for this number


class CannotRun(DrillyardError):
    """The command does not exist or cannot be executed."""

    def __init__(self, program: str, error_number: int) -> None:
        self.exit_code = NOT_FOUND if error_number == errno.ENOENT else NOT_EXECUTABLE
        fix = "check that it is an executable file, and that a script starts with a valid #! line"
        if error_number == errno.ENOENT and not os.path.exists(program):  # noqa: PTH110 - the name may be too long
            is_shell_text = any(character in program for character in " =|&;")
            fix = "to use shell syntax, write `-- sh -c 'COMMAND'`" if is_shell_text else "check its name and PATH"
        elif error_number == errno.ENOENT and "/" not in program:
            fix = f"write ./{program} to run the file in this directory"
        super().__init__(f"cannot run {program!r}: {os.strerror(error_number)}", fix)


def base_environment() -> dict[str, str]:
    """Return our environment, changed so that the command can call `drillyard` even if that is not on PATH."""
    environment = dict(os.environ)
    environment.pop("DRILLYARD_CALLED_AS", None)  # a relative path, such as ./yard
    if shutil.which("drillyard") is None:
        environment["PATH"] = os.pathsep.join([*os.get_exec_path(), sysconfig.get_path("scripts")])
    return environment


def check_program(program: str, environment: Mapping[str, str]) -> None:
    """Raise `CannotRun` for the usual mistakes, so that they do not cost the start of a cluster."""
    if shutil.which(program, path=environment.get("PATH")) is None:
        exists = "/" in program and os.path.exists(program)  # noqa: PTH110
        raise CannotRun(program, errno.EACCES if exists else errno.ENOENT)


async def run_child(words: Sequence[str], environment: Mapping[str, str], before_exec: Callable[[], None]) -> int:
    """Run the command and return its exit code. `before_exec` is called in the command's new process.

    From here on, a signal ends the command instead of this process, so the command keeps its cluster while it shuts
    down, and nothing interrupts our own clean-up.
    """
    loop = asyncio.get_running_loop()
    endings: list[asyncio.Future[None]] = []
    witness = GroupSignalWitness()

    def end_child(number: int) -> None:
        from drillyard.system.process_tree import end_process_tree

        endings.append(loop.run_in_executor(None, end_process_tree, child.pid, known, number))

    def on_signal(number: int) -> None:
        if child.returncode is not None:
            return
        if not witness.has_also_reached(child.pid):
            end_child(number)
        elif number not in KEYBOARD_SIGNALS:  # after Ctrl-C, an interactive program may choose to continue
            end_child(NO_SIGNAL)  # many programs skip their clean-up on a second signal

    numbers = [number for number in HANDLED_SIGNALS if signal.getsignal(number) is not signal.SIG_IGN]  # as under nohup
    for number in numbers:
        loop.add_signal_handler(number, on_signal, number)
    with contextlib.closing(witness):
        try:  # no `await` comes first, so the handlers cannot run before the child exists
            child = subprocess.Popen(words, env=environment, close_fds=False, preexec_fn=before_exec)  # noqa: ASYNC220
        except OSError as error:
            for number in numbers:
                loop.remove_signal_handler(number)
            raise CannotRun(words[0], error.errno or errno.ENOENT) from None
        known = identity(child.pid) or "exited"
        try:
            code = await asyncio.to_thread(child.wait)
        except asyncio.CancelledError:  # by a signal that arrived just before the command started
            end_child(signal.SIGTERM)
            await asyncio.to_thread(child.wait)
            raise
        finally:
            await asyncio.gather(*endings)
    return code if code >= 0 else SIGNAL_BASE - code
