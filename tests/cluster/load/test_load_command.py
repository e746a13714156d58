"""End-to-end tests of `drillyard load`."""

from __future__ import annotations

import json
import signal
import subprocess
import sys
from pathlib import Path

from tests.support.client_cluster import ClientCluster
from tests.support.schema_check import problems

COMMAND = Path(sys.executable).with_name("drillyard")


def run_load(cluster: ClientCluster, *words: str) -> subprocess.CompletedProcess[str]:
    command = [str(COMMAND), "load", *words, "--name", cluster.cluster.name]
    return subprocess.run(command, capture_output=True, text=True, timeout=100)


def test_property_file_with_json_output(cluster: ClientCluster, tmp_path: Path) -> None:
    workload = tmp_path / "workloada"
    workload.write_text("recordcount=50\noperationcount=80\nworkload=core\nrequestdistribution=zipfian\n")
    done = run_load(cluster, str(workload), "-p", "readproportion=0.5", "--json")
    assert done.returncode == 0, done
    document = json.loads(done.stdout)
    assert problems(document) == []
    assert document["load"]["operations"] == 80
    assert Path(document["load"]["history"]).parent.name == "loads"


def test_later_property_files_win_and_missing_records_are_reported(cluster: ClientCluster, tmp_path: Path) -> None:
    (tmp_path / "one").write_text("table=absent\noperationcount=80\nupdateproportion=0\n")
    (tmp_path / "two").write_text("operationcount=7\n")
    done = run_load(cluster, "-P", str(tmp_path / "one"), "-P", str(tmp_path / "two"), "--no-fill")
    assert done.returncode == 0, done
    assert "\n7 reads found no record\n" in done.stdout


def test_text_output(cluster: ClientCluster) -> None:
    done = run_load(cluster, "bank", "--keys", "10", "--threads", "2", "--duration", "2.5")
    assert done.returncode == 0, done
    assert "workload started" in done.stdout
    assert "/s" in done.stdout
    assert "none lost" in done.stdout


def test_invalid_arguments_exit_with_code_2(cluster: ClientCluster) -> None:
    done = run_load(cluster, "a", "-p", "recordcuont=5")
    assert done.returncode == 2
    assert "did you mean recordcount?" in done.stderr
    assert run_load(cluster, "g").returncode == 2
    assert "'--rate': -5.0" in run_load(cluster, "a", "--rate", "-5").stderr


def test_a_history_that_cannot_be_written(cluster: ClientCluster, tmp_path: Path) -> None:
    done = run_load(cluster, "a", "--history", str(tmp_path / "missing" / "history"))
    assert done.returncode == 3
    assert "the history file cannot be written" in done.stderr
    assert "Traceback" not in done.stderr


def test_a_bad_property_file(cluster: ClientCluster, tmp_path: Path) -> None:
    workload = tmp_path / "bad"
    workload.write_text("readproportion=abc\n")
    done = run_load(cluster, str(workload), "--json")
    assert done.returncode == 2
    assert json.loads(done.stdout)["error"]["text"] == "readproportion: 'abc' is not valid"


def test_a_cluster_that_is_down(cluster: ClientCluster) -> None:
    cluster.kill_all()
    done = run_load(cluster, "a", "--duration", "1")
    cluster.start(*cluster.all_members())
    cluster.heal()
    assert done.returncode == 2
    assert "is not running" in done.stderr


def test_ctrl_c_still_prints_the_data_check(cluster: ClientCluster) -> None:
    command = [str(COMMAND), "load", "a", "--rate", "50", "--keys", "20", "--name", cluster.cluster.name]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout is not None
        assert any("failed" in line for line in process.stdout)  # wait for the first per-second statistics line
        process.send_signal(signal.SIGINT)
        assert "none lost" in process.stdout.read()
    assert process.returncode == 0
