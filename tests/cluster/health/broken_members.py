"""Wrapper executables that start an emulated member with one deliberate defect."""

from __future__ import annotations

import sys
from pathlib import Path

from drillyard.model.topology import Role


def broken(directory: Path, role: Role, how: str, *, only: str = "") -> str:
    """Write an executable for `--pd-binary` or `--tikv-binary` and return its path.

    The executable runs the Python code `how` and then starts the emulated server. That code can use `me` (the
    member's name) and `arguments` (its flags). If `only` is set, the code runs only for that member.
    """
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


# Start slowly, but keep logging progress.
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
# Pin the member to one CPU and keep that CPU busy with a higher-priority process.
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
# Limit the file size, which looks like a full disk to the storage engine.
SMALL_DISK = """
import resource
resource.setrlimit(resource.RLIMIT_FSIZE, (1 << 20, 1 << 20))
"""
# Bind the member's address before the server can.
PORT_TAKEN = """
import socket
host, port = next(one.split("=", 1)[1] for one in arguments if one.startswith("--addr=")).split(":")
somebody = socket.create_server((host, int(port)))
"""
