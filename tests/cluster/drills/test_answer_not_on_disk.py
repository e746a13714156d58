"""On virtual time, no file reveals a running trial's answer, and an interrupted trial still leaves its tape."""

import asyncio
import json
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from drillyard.api import Yard
from drillyard.drills import catalogue
from drillyard.drills.run import grade_tape, is_running
from drillyard.model.tape import EndEvent, FaultEvent, events_of_type
from tests.support.shell import CLI
from tests.support.waiting import until

pytestmark = pytest.mark.timeout(900)
SEED = 918273645
DRILL = """
format = 2
title = "Quokka title"
evidence = "Quokka evidence."
repair = "Quokka repair."
closing = ["repaired"]
[setup]
pd = 1
regions = 1
[load]
rate = 10
keys = 20
[[phases]]
after_s = 1
faults = [{ kind = "take-port", target = "tikv1", truth = { causes = ["data-in-use"] } }]
[page]
key = "store-down/tikv1"
text = "tikv1 does not serve"
when = {}
[objective]
holds_s = 2
[goal]
repaired = true
[[solutions]]
name = "free the port"
steps = [{ action = "end-process", member = "tikv1" }, { action = "start", member = "tikv1" }]
"""
# Campaigns share a directory in memory, so the cause must be one that no other test's shift lists in its task.
SECRETS = ("quokka", str(SEED), "take-port", "data-in-use", "end-process")
FAULT_FILES = ("ledger.sqlite3", "faults.open", "guard.lock")  # even their presence shows that a fault is active
# Waits for the first alert, so that the fault is active, and then tells the test and waits to be released.
OPERATOR = """
import json, os, sys, urllib.request

while not json.load(urllib.request.urlopen(os.environ["DRILLYARD_SESSION"] + "pages"))["pages"]:
    pass
with open(sys.argv[1]) as gate:
    open(sys.argv[1] + ".alerted", "w").close()
    gate.read()
"""
API_PROGRAM = f"""
import asyncio, sys
from drillyard.api import Yard

asyncio.run(Yard().drill(sys.argv[1], sys.argv[2], seed={SEED}, runtime="virtual"))
"""


def find_secrets(folder: Path, secrets=SECRETS + FAULT_FILES) -> dict[str, list[str]]:
    """Return the secrets in the name or contents of everything in the folder, following links, by path."""
    found = {}
    for parent, folders, files in os.walk(folder, followlinks=True):
        for path in (Path(parent, name) for name in (*folders, *files)):
            name = str(path.relative_to(folder))
            text = (name.encode() + (path.read_bytes() if path.is_file() else b"")).lower()
            if hits := [secret for secret in secrets if secret.encode() in text]:
                found[name] = hits
    return found


@pytest.fixture
def visible(tmp_path, monkeypatch):
    """The folder with everything that Drillyard writes: its home, the temporary directory and a campaign's output."""
    (tmp_path / "visible" / "tmp").mkdir(parents=True)
    monkeypatch.setenv("DRILLYARD_HOME", str(tmp_path / "visible" / "home"))
    monkeypatch.setenv("TMPDIR", str(tmp_path / "visible" / "tmp"))
    return tmp_path / "visible"


@pytest.fixture
def drill(tmp_path):
    (tmp_path / "quokka.toml").write_text(DRILL)
    return str(tmp_path / "quokka.toml")


@pytest.fixture
def start_until_alerted(tmp_path, drill, visible):
    """A function that starts a trial in the named way, and returns its process once the operator has its alert."""
    (tmp_path / "operator.py").write_text(OPERATOR)
    os.mkfifo(gate := tmp_path / "gate")
    operator = f"exec:{sys.executable} -P {tmp_path / 'operator.py'} {gate}"
    campaign = tmp_path / "campaign.toml"
    campaign.write_text(f"drills = [{json.dumps(drill)}]\noperators = [{json.dumps(operator)}]\nseed = {SEED}\n")
    commands = {
        "drill-run": [*CLI, "drill", "run", drill, "--operator", operator, "--seed", str(SEED), "--runtime", "virtual"],
        "api": [sys.executable, "-c", API_PROGRAM, drill, operator],
        "campaign": [*CLI, "campaign", "run", str(campaign), "--output", str(visible / "out")],
    }
    started = []

    def start(way: str) -> subprocess.Popen:
        inherited = signal.signal(signal.SIGHUP, signal.SIG_DFL)  # under nohup, the trial would rightly ignore it
        started.append(process := subprocess.Popen(commands[way], start_new_session=True))
        signal.signal(signal.SIGHUP, inherited)
        until(lambda: gate.with_suffix(".alerted").exists() or process.poll() is not None, timeout_s=300)
        assert process.poll() is None
        return process

    with gate.open("r+b", buffering=0):
        yield start
        for process in started:
            process.terminate()
            process.wait()


@pytest.mark.parametrize(("way", "expected"), [("drill-run", set()), ("campaign", {"out/campaign.json"})])
def test_no_file_reveals_the_answer_to_a_program(way, expected, start_until_alerted, visible):
    start_until_alerted(way)
    assert set(find_secrets(visible)) == expected
    assert find_secrets(visible, ["welcome to tikv"]), "the search must reach the cluster's files"


@pytest.mark.parametrize("name", ["oom-loop", "wrong-data-dir", catalogue.names("shifts")[0]])
def test_no_file_reveals_the_answer_to_a_function(name, visible):
    loaded = catalogue.load(name, SEED)
    kinds = {json.dumps(fault.kind) for fault in loaded.faults} - {'"job"'}  # a word in every load's statistics
    secrets = (name, str(SEED), '"truth"', '"data_dirs"', "/oom", *kinds, *FAULT_FILES)
    found = []

    async def search(session):
        while not session.open_incidents:
            await session.pages_after(len(session.pages))
        found.append(find_secrets(visible, secrets))
        trial.get_loop().call_soon_threadsafe(trial.cancel)

    async def play():
        nonlocal trial
        await asyncio.wait([trial := asyncio.create_task(Yard().drill(name, search, seed=SEED, runtime="virtual"))])

    trial = None
    asyncio.run(play())
    assert found == [{}]
    [tape] = visible.glob("home/tapes/*.jsonl")
    assert {name, str(SEED), '"truth"'} <= set(find_secrets(tape.parent, secrets)[tape.name])


def assert_has_partial_tape(visible: Path) -> None:
    [tape] = visible.glob("home/tapes/*.jsonl")
    until(lambda: not is_running(tape))
    trial = grade_tape(tape)
    assert (trial.trial.drill, trial.trial.seed) == ("quokka", SEED)
    assert [event.fault for event in events_of_type(trial.events, FaultEvent)] == ["take-port"]
    assert not events_of_type(trial.events, EndEvent)


@pytest.mark.parametrize(
    ("way", "signal_name"),
    [
        ("drill-run", "SIGINT"),
        ("drill-run", "SIGTERM"),
        ("drill-run", "SIGHUP"),
        ("api", "SIGTERM"),
        ("api", "SIGKILL"),
    ],
)
def test_a_signal_leaves_a_readable_tape(way, signal_name, start_until_alerted, visible):
    process = start_until_alerted(way)
    os.killpg(process.pid, signal.Signals[signal_name])
    process.wait()
    assert_has_partial_tape(visible)


def test_an_exception_leaves_a_readable_tape(drill, visible):
    def fail_at_alert(event):
        if event.kind == "incident":
            raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError):
        asyncio.run(Yard().drill(drill, "none", seed=SEED, runtime="virtual", hear=fail_at_alert))
    assert_has_partial_tape(visible)
