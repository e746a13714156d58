"""Runs a Dask scheduler and workers in separate network namespaces with no outside access. Requires root."""

import os
import subprocess
import sys
from pathlib import Path

from tests.support.tls_files import write_certificate
from tests.support.waiting import until

ROOT = Path(__file__).parents[2]
SCHEDULER = "192.0.2.1"
ADDRESS = f"tls://{SCHEDULER}:8786"
PRIVATE = "--no-dashboard", "--dashboard-address", "127.0.0.1:0"
QUIET = {  # an idle Dask otherwise takes a tenth of a core
    "DASK_DISTRIBUTED__ADMIN__TICK__INTERVAL": "1s",
    "DASK_DISTRIBUTED__ADMIN__SYSTEM_MONITOR__INTERVAL": "5s",
    "DASK_DISTRIBUTED__WORKER__PROFILE__ENABLED": "False",
    "DASK_DISTRIBUTED__WORKER__MEMORY__MONITOR_INTERVAL": "5s",
}


def install(folder):
    """Install the wheel with the `dask` extra outside the checkout, and return the environment's bin directory."""
    uv = Path(sys.executable).with_name("uv")
    for words in (
        ("build", "--wheel", "--out-dir", folder, ROOT),
        ("export", "--project", ROOT, "--locked", "--extra", "dask", "--no-emit-project", "-o", folder / "locked.txt"),
        ("venv", "--python", sys.executable, folder / "venv"),
    ):
        subprocess.run([uv, "--quiet", *words], cwd=folder, check=True, timeout=300, stdout=subprocess.DEVNULL)
    wanted = f"{next(folder.glob('*.whl'))}[dask]", "--constraints", folder / "locked.txt", "--compile-bytecode"
    subprocess.run([uv, "--quiet", "pip", "install", "--python", folder / "venv/bin/python", *wanted], check=True)
    return folder / "venv" / "bin"


class DaskHosts:
    """Simulated hosts for a Dask cluster. The client shares the scheduler's host. Workers see `hidden` as empty."""

    def __init__(self, commands, folder, hidden):
        self._commands, self._folder, self._hidden, self._started = commands, folder, hidden, []
        self._hosts = 0
        write_certificate(folder)
        self.tls = "--tls-ca-file", f"{folder}/cert.pem", "--tls-cert", f"{folder}/cert.pem"
        self.tls += "--tls-key", f"{folder}/key.pem"

    def __enter__(self):
        self._first = self._host()
        self._ip(self._first, "link add net type bridge", f"addr add {SCHEDULER}/24 dev net", "link set net up")
        self.drillyard = (*self._inside(self._first), self._commands / "drillyard")
        return self

    def __exit__(self, *error):
        for process in reversed(self._started):
            process.kill()
            process.wait()

    def scheduler(self):
        options = "--host", SCHEDULER, "--protocol", "tls"
        return self._dask("scheduler", self._inside(self._first), "Scheduler at", "scheduler", *options)

    def worker(self, name, threads=1):
        host = self._host()
        address = f"192.0.2.{self._hosts}"
        self._ip(
            self._first, f"link add {name} type veth peer name eth0 netns {host}", f"link set {name} master net up"
        )
        self._ip(host, f"addr add {address}/24 dev eth0", "link set eth0 up")
        hiding = "unshare", "--mount", "sh", "-c", 'mount -t tmpfs none "$0" && exec "$@"', self._hidden
        options = "--host", address, "--nthreads", str(threads), "--no-nanny", "--memory-limit", "0"
        return self._dask(name, (*self._inside(host), *hiding), "Registered to", "worker", ADDRESS, *options)

    def ports_with_plain_http(self, process):
        """Map each address that listens on the process's host to whether it answers a plain HTTP request."""
        inside = self._inside(process.pid)
        addresses = [
            line.split()[3] for line in subprocess.check_output([*inside, "ss", "-Hltn"], text=True).splitlines()
        ]
        curl = *inside, "curl", "--silent", "--noproxy", "*", "--max-time", "10", "--output", os.devnull
        return {address: subprocess.call([*curl, f"http://{address}/health"]) == 0 for address in addresses}

    def home_of(self, name):
        return self._folder / name / "home"

    def _dask(self, name, inside, ready, *words):
        folder = self._folder / name
        folder.mkdir()
        variables = {key: value for key, value in os.environ.items() if not key.startswith(("PYTHON", "DASK"))}
        variables |= QUIET | {"DRILLYARD_HOME": str(self.home_of(name)), "DASK_TEMPORARY_DIRECTORY": str(folder)}
        for kind in ("cert", "key"):
            variables[f"DASK_DISTRIBUTED__SCHEDULER__DASHBOARD__TLS__{kind.upper()}"] = f"{self._folder}/{kind}.pem"
        with (folder / "log").open("w") as log:
            command = [*inside, self._commands / "dask", *words, *self.tls, *PRIVATE]
            self._started.append(
                process := subprocess.Popen(command, cwd=folder, env=variables, stdout=log, stderr=log)
            )
        until(
            lambda: ready in (folder / "log").read_text() or process.poll() is not None,
            name,
            timeout_s=240,
            interval_s=0.2,
        )
        assert process.poll() is None, (folder / "log").read_text()
        return process

    def _host(self):
        """Create a network namespace and return the PID of the process that holds it open until its stdin closes."""
        command = ["unshare", "--net", "sh", "-c", "ip link set lo up && echo && exec cat"]
        self._started.append(process := subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE))
        assert process.stdout.readline(), "a network namespace needs root, and the command `ip`"
        self._hosts += 1
        return process.pid

    def _inside(self, host):
        return "nsenter", "--target", str(host), "--net"

    def _ip(self, host, *lines):
        subprocess.run([*self._inside(host), "ip", "-batch", "-"], input="\n".join(lines) + "\n", text=True, check=True)
