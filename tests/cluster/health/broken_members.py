"""Servers with something wrong with them: executables that are the emulated member, except for one thing."""

from __future__ import annotations

import sys
from pathlib import Path

from drillyard.model.topology import Role


def broken(directory: Path, role: Role, how: str, *, only: str = "") -> str:
    """An executable for `--pd-binary` or `--tikv-binary`: runs `how`, Python, before it becomes the member.

    With `only` just the member of that name is broken. `me` is the member's name there, `arguments` its flags."""
    directory.mkdir(parents=True, exist_ok=True)
    path = directory / f"{role.value}-server"
    body = "\n".join(f"    {line}" for line in how.strip().splitlines())
    path.write_text(
        f"""#!{sys.executable} -P
import pathlib, sys, threading, time

arguments = sys.argv[1:]
me = next(pathlib.Path(one.split("=", 1)[1]).name for one in arguments if one.startswith("--data-dir="))
if {only!r} in ("", me):
{body}
from drillyard.emulator.{role.value} import server

sys.exit(server.main(arguments))
"""
    )
    path.chmod(0o755)
    return str(path)


# A start that takes its time, and says what it does.
SLOW_START = """
log = next(one.split("=", 1)[1] for one in arguments if one.startswith("--log-file="))
for what in ("opening", "reading the manifest", "replaying the log", "checking", "building filters", "warming up") * 9:
    with open(log, "a") as file:
        print(time.strftime('[%Y/%m/%d %H:%M:%S.000 +00:00]', time.gmtime()), '[INFO]', f'["{what}"]', file=file)
    time.sleep(0.5)
"""
HANG = """
time.sleep(600)
"""
# One CPU, and somebody more important keeps it busy.
STARVED = """
import os, subprocess
os.sched_setaffinity(0, {min(os.sched_getaffinity(0))})
busy = "import os, sys\\nwhile os.getppid() == int(sys.argv[1]): sum(range(99999))"
subprocess.Popen([sys.executable, "-c", busy, str(os.getpid())])
os.nice(19)
"""
FEW_FILES = """
import resource
resource.setrlimit(resource.RLIMIT_NOFILE, (28, 28))
"""
# No file may grow large: what the storage sees is a full disk.
SMALL_DISK = """
import resource
resource.setrlimit(resource.RLIMIT_FSIZE, (1 << 20, 1 << 20))
"""
# Somebody else listens at its address.
PORT_TAKEN = """
import socket
host, port = next(one.split("=", 1)[1] for one in arguments if one.startswith("--addr=")).split(":")
somebody = socket.create_server((host, int(port)))
"""
