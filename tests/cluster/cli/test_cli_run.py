"""`drillyard run`: the command's environment, streams, signals and exit code, and what is left afterwards."""

import json
import os
import pty
import re
import select
import signal
import subprocess
import sys
from itertools import pairwise
from pathlib import Path

import psutil
import pytest

from drillyard.system.processes import identity
from tests.support.shell import CLI, PATIENCE_S, Ran
from tests.support.waiting import until

SMALL = ("--pd", "1", "--tikv", "1")
# Prints the PID of a grandchild, which a signal to the shell alone would leave running.
WAITING = ("sh", "-c", "sh -c 'echo $$; exec sleep 100'; true")
RETRYING_TEST = """
import os, sys, time, tikv

def retry(call, *arguments):
    deadline = time.monotonic() + 60
    while True:
        try:
            return call(*arguments)
        except Exception:
            if time.monotonic() > deadline:
                raise
            time.sleep(0.1)

end, written = time.monotonic() + float(sys.argv[1]), 0
with retry(tikv.RawClient, os.environ["PD_ENDPOINTS"].split(",")) as client:
    while time.monotonic() < end:
        retry(client.put, b"%d" % written, b"x")
        written += 1
        time.sleep(0.05)
    assert all(retry(client.get, b"%d" % number) == b"x" for number in range(written))
"""


def leftovers(shell):
    """Return the processes and cluster files of the shell's home, other than evidence."""
    processes = [
        process.info["cmdline"]
        for process in psutil.process_iter(["cmdline"])
        if str(shell.home) in " ".join(process.info["cmdline"] or ())
    ]
    return processes + [path for path in shell.home.glob("deployments/*/*") if path.name != "evidence"]


def bundles(shell):
    return [path for path in shell.home.glob("deployments/*/evidence/*") if path.is_dir()]


def document(ran):
    return Ran(ran.code, ran.err.splitlines()[-1], "").document


def test_the_command_gets_a_cluster_and_keeps_its_streams(drillyard):
    script = 'cat; echo "$PD_ENDPOINTS $PD_URL"; drillyard put key value >&2; drillyard get key'
    done = subprocess.run(
        [*CLI, "run", *SMALL, "--", "sh", "-c", script],
        env=drillyard.env | {"PATH": os.defpath},
        input="from stdin\n",
        capture_output=True,
        text=True,
        timeout=PATIENCE_S,
    )
    assert done.returncode == 0, done.stderr
    assert re.fullmatch(r"from stdin\n(127\.0\.0\.1:\d+) http://\1\nvalue\n", done.stdout)
    assert leftovers(drillyard) == []
    assert list(drillyard.home.glob("deployments/*")) == []


def test_a_failover_test_in_the_shell(drillyard):
    script = """
        cd /
        drillyard put cart bolts
        leader=$(drillyard leader cart)
        drillyard kill "$leader"
        test "$(drillyard leader cart)" != "$leader"
        test "$(drillyard get cart)" = bolts
        drillyard reset --delete-data
        test -z "$(drillyard scan)"
        drillyard fault add kill pd1
        drillyard fault heal --all
        drillyard leader cart --transactional --json
    """
    ran = drillyard("run", "--", "sh", "-euc", script)
    assert ran.code == 0, ran
    assert Ran(0, ran.out.splitlines()[-1], "").document["leader"] in {"tikv0", "tikv1", "tikv2"}
    assert bundles(drillyard) == [], "an injected kill is no crash"


@pytest.mark.parametrize(("script", "code"), [("exit 42", 42), ("kill -USR1 $$", 128 + signal.SIGUSR1)])
def test_a_failure_keeps_its_exit_code_and_saves_evidence(drillyard, script, code):
    ran = drillyard("run", *SMALL, "--json", "sh", "-c", script)
    assert (ran.code, ran.out) == (code, "")
    assert (Path(document(ran)["run"]["evidence"]) / "index.html").is_file()
    assert leftovers(drillyard) == []


def test_a_crashed_member_is_reported_although_the_command_passes(drillyard):
    script = "import drillyard, os, asyncio\n"
    script += "status = asyncio.run(drillyard.Yard().cluster(os.environ['DRILLYARD_CLUSTER']).status())\n"
    script += "os.kill(status.members[-1].pid, 9)"
    ran = drillyard("run", *SMALL, "--", sys.executable, "-c", script)
    assert ran.code == 0, ran
    assert f"a member exited unexpectedly; logs and report: {bundles(drillyard)[0]}" in ran.err


@pytest.mark.parametrize(
    ("words", "code", "message"),
    [
        ((), 2, "the command to run is missing"),
        (("--", "no-such-program"), 127, "check its name and PATH"),
        (("--", "go test ./..."), 127, "sh -c"),
        (("--", __file__), 126, "Permission denied"),
        (("--chaos-kinds", "kil", "--", "true"), 2, "did you mean kill?"),
        (("--tikv", "0", "--", "true"), 2, "0 TiKV members"),
        (("--name", "../x", "--", "true"), 2, "not a valid cluster name"),
        (("--no-such-option", "--", "true", "--json"), 2, "--no-such-option"),
    ],
)
def test_bad_input_starts_nothing(drillyard, words, code, message):
    ran = drillyard("run", *words)
    assert (ran.code, ran.out) == (code, "")
    assert message in ran.err
    assert list(drillyard.home.glob("deployments/*")) == []


def test_the_command_does_not_run_without_a_healthy_cluster(drillyard):
    ran = drillyard("run", *SMALL, "--tikv-binary", "/usr/bin/false", "--", "echo", "ran")
    assert (ran.code, ran.out) == (5, "")
    assert "evidence: " in ran.err
    assert leftovers(drillyard) == []


def test_a_kept_cluster_can_be_used_again_and_stays(drillyard):
    kept = drillyard("run", *SMALL, "--name", "dev", "--keep", "--", "drillyard", "put", "key", "value")
    assert "drillyard down --name dev" in kept.err
    assert drillyard("run", "--name", "dev", "--", "drillyard", "get", "key").out == "value\n"
    drillyard.env["DRILLYARD_CLUSTER"] = "dev"
    assert drillyard("verify").code == 0
    assert drillyard("verify", "--name", "default").code == 2
    assert drillyard("down", "--all", "--delete-data").code == 0


def test_the_command_may_remove_its_cluster(drillyard):
    ran = drillyard("run", *SMALL, "--", "sh", "-c", "drillyard down --delete-data; exit 9")
    assert ran.code == 9, ran
    assert leftovers(drillyard) == []


def start_detached(shell, *words):
    """Start `run` without a terminal, as a CI runner does."""
    return subprocess.Popen(
        [*CLI, "run", *words], env=shell.env, stdout=subprocess.PIPE, text=True, start_new_session=True
    )


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM], ids=lambda number: number.name)
def test_a_signal_ends_the_command_and_its_children(drillyard, number):
    with start_detached(drillyard, *SMALL, "--", *WAITING) as run:
        grandchild = int(run.stdout.readline())
        run.send_signal(number)
        assert run.wait(PATIENCE_S) == 128 + number
    assert identity(grandchild) is None
    assert leftovers(drillyard) == []
    assert len(bundles(drillyard)) == 1


@pytest.mark.parametrize("kill", [os.kill, os.killpg], ids=["process", "group"])
def test_the_command_gets_a_signal_once(drillyard, kill):
    script = """
import signal, sys
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
print(flush=True)
signal.sigwait([signal.SIGTERM])
import time; time.sleep(2)
sys.exit(42 if signal.sigpending() else 41)
"""
    with start_detached(drillyard, *SMALL, "--", sys.executable, "-c", script) as run:
        run.stdout.readline()
        kill(run.pid, signal.SIGTERM)
        assert run.wait(PATIENCE_S) == 41


def test_the_cluster_of_another_run_is_refused_except_inside_it(drillyard):
    script = "drillyard run -n first -- true && env -u DRILLYARD_CLUSTER drillyard run -n first -- true"
    ran = drillyard("run", *SMALL, "--name", "first", "--", "sh", "-c", script)
    assert ran.code == 3
    assert ran.err.count("cluster first is healthy") == 2
    assert "belongs to another program" in ran.err


def test_a_command_that_ignores_sigterm_is_killed(drillyard):
    with start_detached(drillyard, *SMALL, "--", "sh", "-c", "trap '' TERM; echo; sleep 100") as run:
        run.stdout.readline()
        run.terminate()
        assert run.wait(PATIENCE_S) == 128 + signal.SIGKILL
    assert leftovers(drillyard) == []


@pytest.mark.parametrize("kill", [os.kill, os.killpg], ids=["process", "group"])
def test_nothing_is_left_after_sigkill(drillyard, kill):
    with start_detached(drillyard, *SMALL, "--", *WAITING) as run:
        grandchild = int(run.stdout.readline())
        assert leftovers(drillyard)
        kill(run.pid, signal.SIGKILL)
    until(lambda: not leftovers(drillyard), lambda: str(leftovers(drillyard)), timeout_s=PATIENCE_S, interval_s=0.2)
    assert identity(grandchild) is None
    assert list(drillyard.home.glob("deployments/*")) == []


def test_nothing_is_left_after_sigkill_during_the_start(drillyard):
    with start_detached(drillyard, "--", *WAITING) as run:
        until(lambda: list(drillyard.home.glob("deployments/*/journal.jsonl")))
        run.kill()
    until(lambda: not leftovers(drillyard), lambda: str(leftovers(drillyard)), timeout_s=PATIENCE_S, interval_s=0.2)


def test_ctrl_c_on_a_terminal_reaches_the_command_once_and_it_keeps_its_cluster(drillyard):
    script = """
import signal, subprocess, sys
count = []
signal.signal(signal.SIGINT, lambda *_: (count.append(1), print("interrupted", flush=True)))
input("type: ")
sys.exit(subprocess.call(["drillyard", "put", "key", "value"]) or 40 + len(count))
"""
    take_terminal = "import os, sys; os.login_tty(0); os.execv(sys.argv[1], sys.argv[1:])"
    terminal, other_end = pty.openpty()
    words = [sys.executable, "-c", take_terminal, *CLI, "run", *SMALL, "--", sys.executable, "-c", script]
    screen = bytearray()

    def shows(text):
        if select.select([terminal], [], [], 0)[0]:
            screen.extend(os.read(terminal, 4096))
        return text in screen

    with subprocess.Popen(words, env=drillyard.env, stdin=other_end) as run:
        try:
            for text, keys in ((b"type: ", b"\x03"), (b"interrupted", b"\n"), (b"logs and report", b"")):
                until(lambda text=text: shows(text), lambda: screen.decode(), timeout_s=PATIENCE_S)
                os.write(terminal, keys)
            assert run.wait(PATIENCE_S) == 41
        finally:
            run.kill()
            os.close(terminal)
            os.close(other_end)


@pytest.mark.alone
def test_eight_runs_share_a_machine_and_one_may_be_killed(drillyard):
    script = 'drillyard put owner "$0" >&2; echo "$PD_ENDPOINTS"; read -r go; test "$(drillyard get owner)" = "$0"'
    runs = [
        subprocess.Popen(
            [*CLI, "run", "--timeout", "2m", "--", "sh", "-euc", script, str(number)],
            env=drillyard.env,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )
        for number in range(9)
    ]
    try:
        assert len({endpoint for run in runs for endpoint in run.stdout.readline().strip().split(",")}) == 27
        runs[8].kill()
        for run in runs[:8]:
            run.communicate("go\n", PATIENCE_S)
        assert [run.returncode for run in runs[:8]] == [0] * 8
    finally:
        for run in runs:
            with run:
                run.kill()
    until(lambda: not leftovers(drillyard), lambda: str(leftovers(drillyard)), timeout_s=PATIENCE_S, interval_s=0.2)


@pytest.mark.parametrize("seconds", [20, pytest.param(120, marks=pytest.mark.long)])
def test_a_test_that_retries_passes_under_chaos(drillyard, seconds):
    drillyard.patience_s += seconds
    options = ("--chaos-seed", "4", "--chaos-interval", "4s", "--json")
    ran = drillyard("run", *options, "--", sys.executable, "-c", RETRYING_TEST, str(seconds))
    assert ran.code == 0, ran
    faults = document(ran)["run"]["chaos"]["faults"]
    assert faults
    assert all(earlier["ended_at"] <= later["started_at"] for earlier, later in pairwise(faults))
    assert bundles(drillyard) == []


def test_the_printed_options_repeat_the_series(drillyard):
    script = 'until drillyard fault list | grep -q "in effect"; do sleep 0.1; done; exit 1'
    first = drillyard("run", "--chaos", "--", "sh", "-c", script)
    kind, member = re.search(r" s  (\S+) +(\S+) ", first.err.partition("effect\n")[2].partition(" s  ")[2]).groups()
    assert f"{kind:<11}  {member}" in (bundles(drillyard)[0] / "chaos.txt").read_text()
    options = re.search(r"repeat the series with (.*)", first.err)[1].split()
    second = drillyard("run", *options, "--json", "--", "sh", "-c", script)
    repeated = json.loads(second.err.splitlines()[-1])["run"]["chaos"]["faults"][0]
    assert (repeated["kind"], repeated["member"]) == (kind, member)
