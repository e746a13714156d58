"""Many commands, workloads and drills can share a home directory concurrently without damaging each other's files."""

from __future__ import annotations

import json
import signal
import sqlite3
import subprocess
import tarfile
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from drillyard.drills.run import grade_tape
from drillyard.faults import ledger
from drillyard.load import history, progress_files
from drillyard.model.tape import IN_EFFECT, TapeEventKind
from tests.support.shell import Shell
from tests.support.shell import drillyard as drillyard
from tests.support.waiting import until

LOADS = progress_files.MAX_KEPT_FILES + 1
ROUNDS = 2
PATIENCE_S = 400
DRILL = """
title = "A store is gone"
truth = { causes = ["killed"], members = ["tikv1"] }
faults = [{ at_s = 1, kind = "kill", target = "tikv1" }]
solution = [{ action = "start", member = "tikv1" }]
limits = { diagnose_s = 60, restore_s = 90, stays_s = 1 }
load = { rate = 10, keys = 10 }
"""


def wait_for_output(process: subprocess.Popen[str]) -> str:
    out, err = process.communicate(timeout=PATIENCE_S)
    assert "Traceback" not in err, err
    return out


@pytest.mark.timeout(2 * PATIENCE_S)
@pytest.mark.alone
def test_commands_loads_and_drills_share_a_home(drillyard: Shell, tmp_path: Path) -> None:
    home, drill = drillyard.home, tmp_path / "gone.toml"
    drill.write_text(DRILL)
    assert drillyard("up", "--pd", "1", "--tikv", "1").code == 0

    def repeat(commands: str) -> None:
        for command in commands.split(";") * ROUNDS:
            ran = drillyard(*command.split())
            # a health check can fail on a busy machine
            assert ran.code == 0 or command == "diagnose", (command, ran)

    with ExitStack() as stack:

        def begin(*words: str) -> subprocess.Popen[str]:
            process = stack.enter_context(drillyard.begin(*words))
            stack.callback(process.terminate)
            return process

        def count_running_loads() -> int:
            return sum('"ready"' in path.read_text() for path in home.glob("loads/default.*.lines"))

        slowly = ("--rate", "2", "--keys", "5", "--duration", str(PATIENCE_S))
        loads = [begin("load", "a", *slowly, "-p", f"table=t{number}") for number in range(LOADS)]
        until(lambda: count_running_loads() == LOADS, "all workloads to start", timeout_s=PATIENCE_S)
        drills = [begin("drill", "run", str(drill), "--json", "-n", name) for name in ("one", "two")]
        scripts = (
            "fault add latency tikv0 --delay-ms 5 --force;fault list;fault heal --all",
            "act set setting=schedule.leader-schedule-limit value=5",
            "act set setting=schedule.region-schedule-limit value=5",
            "diagnose",
            "diagnose",
            "up --pd 1 --tikv 1 -n brief;down --delete-data -n brief",
        )
        with ThreadPoolExecutor(len(scripts)) as pool:
            list(pool.map(repeat, scripts))
        trials = [json.loads(wait_for_output(one))["trial"] for one in drills]
        for load in loads:
            load.send_signal(signal.SIGINT)
        for load in loads:
            wait_for_output(load)

    ends = [json.loads(path.read_text().splitlines()[-1]) for path in home.glob("loads/default.*.lines")]
    assert [(end["kind"], end["lost"], end["wrong"]) for end in ends] == [("end", 0, 0)] * LOADS
    assert all(any(history.read_entries(Path(end["history"]))) for end in ends)

    assert len({trial["tape"] for trial in trials}) == 2
    for trial in trials:
        graded = grade_tape(Path(trial["tape"]))
        assert graded.grade.result == trial["result"]
        assert [event["state"] for event in graded.events if event.kind is TapeEventKind.FAULT] == [IN_EFFECT, "undone"]
        assert (graded.events[-1]["broken"], graded.events[-1]["lost"]) == ("", 0)

    with ledger.opened(home) as book:
        assert book.open_faults() == ()
        assert [len(book.faults_since(name, 0)) for name in ("default", "one", "two")] == [ROUNDS, 1, 1]
        assert sorted(row[4] for row in book.actions("default")) == [""] * 2 * ROUNDS + ["done"] * 2 * ROUNDS
    with closing(sqlite3.connect(home / ledger.FILE)) as database:
        assert database.execute("PRAGMA integrity_check").fetchall() == [("ok",)]

    (plan,) = home.glob("deployments/*/plan.json")
    records = map(json.loads, plan.with_name("journal.jsonl").read_text().splitlines())
    assert [record["what"] for record in records] == ["keeper-started", "started", "started"]
    assert [tarfile.is_tarfile(path) for path in plan.parent.glob("evidence/*.tar.gz")] == [True] * 2 * ROUNDS
    assert drillyard("verify", "--wait").code == 0
