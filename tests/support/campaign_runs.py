"""Helpers that run `drillyard campaign` as a subprocess, kill it midway and inspect what it leaves behind."""

import json
import os
import signal
import subprocess
import sys
from contextlib import suppress

import psutil

from tests.support.waiting import until

signal.signal(signal.SIGINT, signal.default_int_handler)  # a shell's background jobs inherit an ignored SIGINT

WAIT_S = 240
# An operator that records its environment and the clusters it can see, then waits for the file `go` to exist.
WAITING = """
import json, os, pathlib, subprocess, sys, time
listed = subprocess.run([sys.executable, "-m", "drillyard", "list", "--json"], capture_output=True).stdout
seen = dict(os.environ, listed=[one["deployment"] for one in json.loads(listed)["deployments"]])
pathlib.Path(f"seen-{os.getpid()}.new").write_text(json.dumps(seen))
os.rename(f"seen-{os.getpid()}.new", f"seen-{os.getpid()}.json")
while not os.path.exists("go"):
    time.sleep(0.2)
"""


def processes_in(home):
    """Return the trial, member and operator processes of the campaigns in this Drillyard home directory."""
    found = []
    for process in psutil.process_iter():
        with suppress(psutil.Error):
            words = [*process.cmdline(), process.environ().get("DRILLYARD_HOME", "")]
            if any(f"{home}/campaigns/" in word for word in words):
                found.append(process)
    return found


class CampaignCommand:
    """Writes a campaign file to `folder` and runs it. `drillyard` is the command that invokes the CLI."""

    def __init__(self, folder, drillyard=(sys.executable, "-m", "drillyard"), options=()):
        self.folder, self.home = folder, folder / "home"
        self._drillyard, self._options, self._begun = drillyard, options, []
        self._variables = {name: value for name, value in os.environ.items() if not name.startswith("PYTHON")}
        self._variables["DRILLYARD_HOME"] = str(self.home)
        (folder / "waiting.py").write_text(WAITING)

    def __enter__(self):
        return self

    def __exit__(self, *error):
        for process in self._begun:
            process.kill()
            process.wait()

    def write(self, **keys):
        (self.folder / "c.toml").write_text("".join(f"{key} = {json.dumps(value)}\n" for key, value in keys.items()))

    def begin(self, output, *more):
        command = [*self._drillyard, "campaign", "run", "c.toml", "-o", output, *self._options, *more]
        with (self.folder / "log").open("w") as log:
            self._begun.append(subprocess.Popen(command, cwd=self.folder, env=self._variables, stdout=log, stderr=log))
        return self._begun[-1]

    @property
    def log(self):
        return (self.folder / "log").read_text()

    def run(self, output, *more, within_s=WAIT_S):
        assert self.begin(output, *more).wait(within_s) == 0, self.log

    def attempts(self, output):
        return sorted((self.folder / output / "trials").glob("[0-9a-f]*"))

    def kill_at(self, output, count, within_s=WAIT_S):
        """Start the campaign and send it SIGKILL once `count` attempts have finished."""
        process = self.begin(output)
        until(
            lambda: len(self.attempts(output)) >= count or process.poll() is not None,
            "results",
            timeout_s=within_s,
            interval_s=0.2,
        )
        process.kill()
        assert process.wait() == -signal.SIGKILL, self.log

    def seen(self, count):
        """Wait until `count` WAITING operators have started, and return what each one recorded."""
        until(
            lambda: len(list(self.folder.glob("seen-*.json"))) >= count,
            f"{count} operators",
            timeout_s=WAIT_S,
            interval_s=0.2,
        )
        return [json.loads(path.read_text()) for path in self.folder.glob("seen-*.json")]

    def report(self, output):
        """Return the campaign's JSON report without the fields that vary between runs, such as wall times."""
        command = [*self._drillyard, "campaign", "report", output, "--json"]
        done = subprocess.run(command, cwd=self.folder, env=self._variables, capture_output=True, check=True)
        found = json.loads(done.stdout)["campaign"]
        for trial in found["trials"]:
            assert (self.folder / trial.pop("tape")).stat().st_size
            del trial["wall_s"], trial["attempts"]
        found["void_attempts"] = [one for one in found["void_attempts"] if not one["is_repeated"]]
        assert not found["missing"]
        return found
