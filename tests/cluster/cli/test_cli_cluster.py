"""CLI tests on a running emulated cluster, covering its lifecycle and failure reporting."""

from __future__ import annotations

import asyncio
import http.client
import json
import os
import shutil
import signal
import stat
import tarfile
from pathlib import Path
from typing import Any

from drillyard.cli import exit_codes
from drillyard.clients.tikv import RawClient
from tests.support.shell import PATIENCE_S, Shell
from tests.support.waiting import until

HEALTH_CHECKS = ["processes", "pd-quorum", "timestamps", "stores-up", "replicated", "data-path"]


def get(address: str, path: str) -> Any:
    connection = http.client.HTTPConnection(address, timeout=10)
    connection.request("GET", path)
    answer = connection.getresponse()
    assert answer.status == 200
    return json.loads(answer.read())


def pids(document: dict[str, Any]) -> dict[str, int]:
    return {member["name"]: member["pid"] for member in document["members"]}


def states(drillyard: Shell) -> dict[str, str]:
    return {one["name"]: one["state"] for one in drillyard("status", "--json").document["deployment"]["members"]}


def is_running(pid: int) -> bool:
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return False
    return True


def evidence_path(error: dict[str, Any]) -> Path:
    bundle = Path(error["evidence"])
    assert stat.S_IMODE(bundle.stat().st_mode) == 0o700
    return bundle


def test_the_life_of_a_cluster(drillyard: Shell) -> None:
    topology = str(drillyard.topology())

    ran = drillyard("up", "--topology", topology, "--json")
    assert ran.code == exit_codes.OK, ran
    report = ran.document["report"]
    assert [(gate["gate"], gate["status"]) for gate in report["gates"]] == [(gate, "holds") for gate in HEALTH_CHECKS]
    assert report["proven"].startswith("emulated PD ")
    assert ", emulated TiKV " in report["proven"]
    stores = get(report["pd_endpoints"][0], "/pd/api/v1/stores")["stores"]
    assert [store["store"]["state_name"] for store in stores] == ["Up"] * 3

    again = drillyard("up")
    assert again.code == exit_codes.OK
    last = again.out.splitlines()[-1]
    assert last.startswith("default was already running: ")
    assert "verify` also looks for problems" in again.out
    assert f"health checks pass ({report['proven']}); connect to {','.join(report['pd_endpoints'])}" in last
    assert "health check data-path passed" in again.out
    assert pids(drillyard("status", "--json").document["deployment"]) == pids(report), "members should not restart"

    assert drillyard("connect").out == ",".join(report["pd_endpoints"]) + "\n"
    assert drillyard("list", "--json").document["deployments"][0]["is_up"]
    lines = drillyard("logs", "tikv0", "--json").document["lines"]
    assert any("Welcome to TiKV" in line["text"] for line in lines)

    killed = drillyard("kill", "tikv1", "--json").document["member"]
    assert (killed["state"], killed["exit"]) == (
        "stopped",
        {"code": None, "signal": "SIGKILL", "asked": True, "oom": False},
    )
    ran = drillyard("verify")
    assert ran.code == exit_codes.NOT_READY
    assert "processes   failed   tikv1 is not running: it was killed with `drillyard kill`" in ran.out
    assert "default is not healthy: tikv1 is not running: it was killed with `drillyard kill`" in ran.err
    assert "  fix: `drillyard start tikv1`\n" in ran.err
    assert ran.err.count("tikv1 is not running") == 1, "the failure should be reported only once"
    assert drillyard("start", "tikv1", "--json").document["member"]["state"] == "running"
    healed = drillyard("verify", "--wait", "--json")
    assert healed.code == exit_codes.OK, healed

    assert drillyard("pause", "pd1", "--json").document["member"]["state"] == "paused"
    error = drillyard("verify", "--json").document["error"]
    assert error["lacks"][0] == "pd1 is paused"
    assert error["next_command"] == "drillyard resume pd1"
    drillyard("resume", "pd1")
    assert drillyard("verify", "--wait").code == exit_codes.OK

    assert drillyard("pause", "tikv0", "tikv9").code == exit_codes.BAD_INPUT
    paused = drillyard("pause", "tikv0", "tikv2", "--json").document["members"]
    assert [(one["name"], one["state"]) for one in paused] == [("tikv0", "paused"), ("tikv2", "paused")]
    refused = drillyard("resume", "tikv2", "tikv1", "tikv0")
    assert refused.out.startswith("tikv2 "), "members resumed before the error should be reported"
    assert "tikv1 is not paused" in refused.err
    drillyard("resume", "tikv0")
    assert drillyard("verify", "--wait").code == exit_codes.OK

    running = pids(drillyard("status", "--json").document["deployment"])
    down = drillyard("down", "--delete-data", "--json")
    assert down.code == exit_codes.OK
    output = down.document["down"]
    assert (output["is_clean"], output["left"], output["is_data_deleted"]) == (True, [], True)
    assert sorted(output["stopped"]) == sorted(running)
    assert not any(is_running(pid) for pid in running.values())
    assert drillyard("list", "--json").document["deployments"] == []


def test_down_all_removes_every_cluster(drillyard: Shell) -> None:
    assert "there are no clusters" in drillyard("down", "--all").out
    missing = drillyard("down", "--if-exists")
    assert (missing.code, missing.out) == (exit_codes.OK, "there is no cluster 'default'\n")
    for name in ("a", "b"):
        assert drillyard("up", "--name", name, "--topology", str(drillyard.topology(tikv=1))).code == exit_codes.OK
    downs = drillyard("down", "--all", "--delete-data", "--json").document["downs"]
    assert [(down["deployment"], down["is_clean"], down["is_data_deleted"]) for down in downs] == [
        ("a", True, True),
        ("b", True, True),
    ]
    assert drillyard("list", "--json").document["deployments"] == []


def test_crash_aborts_verify_wait_and_saves_evidence(drillyard: Shell) -> None:
    """`verify --wait` fails as soon as a member crashes, and the evidence survives `down --delete-data`."""
    ran = drillyard("up", "--topology", str(drillyard.topology()), "--json")
    assert ran.code == exit_codes.OK, ran
    running = pids(ran.document["report"])
    drillyard("pause", "tikv0")
    waiting = drillyard.begin("verify", "--wait", "--timeout", "100")
    assert waiting.stdout is not None
    assert waiting.stdout.readline(), "verify should print progress while it waits"
    os.kill(running["tikv2"], signal.SIGKILL)
    out, err = waiting.communicate(timeout=PATIENCE_S)
    assert waiting.returncode == exit_codes.MEMBER_EXITED, (out, err)
    assert "tikv2 exited: SIGKILL, unexpected" in out
    assert "tikv2 was terminated by an external signal (SIGKILL)" in err
    evidence = next(line for line in err.splitlines() if line.startswith("  evidence: "))
    bundle = Path(evidence.removeprefix("  evidence: "))
    assert json.loads((bundle / "report.json").read_text())["ending"] == "member-exited"
    assert "tikv2 exited: SIGKILL, unexpected" in (bundle / "timeline.txt").read_text()
    check_bundle(bundle, "pd0", "pd1", "pd2", "tikv0", "tikv1", "tikv2")
    down = drillyard("down", "--delete-data", "--json").document["down"]
    assert down["is_data_deleted"]
    assert bundle.is_dir()
    assert down["evidence"] == "", "the crash should not get a second evidence bundle"


def test_down_saves_evidence_of_an_unreported_crash(drillyard: Shell) -> None:
    ran = drillyard("up", "--topology", str(drillyard.topology(1, 1)), "--json")
    assert ran.code == exit_codes.OK, ran
    os.kill(pids(ran.document["report"])["tikv0"], signal.SIGKILL)
    until(lambda: states(drillyard)["tikv0"] == "exited", "tikv0 has exited", timeout_s=60)
    down = drillyard("down", "--delete-data", "--json").document["down"]
    bundle = Path(down["evidence"])
    members = json.loads((bundle / "members.json").read_text())
    assert [one["exit"]["signal_name"] for one in members if one["exit"]] == ["SIGKILL"]
    assert "Welcome to TiKV" in (bundle / "logs" / "tikv0.log").read_text()


def test_interrupted_scale_prints_the_command_to_resume(drillyard: Shell) -> None:
    assert drillyard("up", "--name", "a", "--topology", str(drillyard.topology(1, 1))).code == exit_codes.OK
    scaling = drillyard.begin("scale", "--name", "a", "--pd", "2", "--tikv", "2")
    assert scaling.stdout is not None
    assert "adding PD 2 of 2" in scaling.stdout.readline()
    scaling.send_signal(signal.SIGINT)
    _, err = scaling.communicate(timeout=PATIENCE_S)
    assert scaling.returncode == exit_codes.INTERRUPTED
    command = next(line for line in err.splitlines() if "drillyard scale" in line).partition("drillyard ")[2]
    ran = drillyard(*command.split(), "--json")
    assert ran.code == exit_codes.OK, ran
    assert [one["name"] for one in ran.document["report"]["members"]] == ["pd0", "pd1", "tikv0", "tikv1"]


def test_up_fails_fast_if_a_member_cannot_start(drillyard: Shell, tmp_path: Path) -> None:
    broken = tmp_path / "tikv-server"
    broken.write_text("#!/bin/sh\necho 'the disk is on fire' >&2\nexit 3\n")
    broken.chmod(0o755)
    topology = str(drillyard.topology())
    ran = drillyard("up", "--topology", topology, "--tikv-binary", str(broken), "--timeout", "100")
    assert ran.code == exit_codes.MEMBER_EXITED, ran
    assert "tikv0 exited with code 3" in ran.err
    assert "    | the disk is on fire" in ran.err


def test_prove_starts_checks_and_removes_a_cluster(drillyard: Shell) -> None:
    ran = drillyard("prove", "--topology", str(drillyard.topology()), "--json")
    assert ran.code == exit_codes.OK, ran
    document = ran.document
    assert all(check["holds"] for check in document["checks"])
    names = [check["check"] for check in document["checks"]]
    assert "PD health endpoint returns 200 with 3 of 3 healthy" in names
    assert "3 stores Up" in names
    assert names[-1] == "stopped and cleaned up"
    assert document["down"]["is_clean"]
    assert document["report"]["timeline"][-1]["text"] == "stopped and cleaned up"
    assert not any(is_running(pid) for pid in pids(document["report"]).values())
    assert list((drillyard.home / "deployments").iterdir()) == []


def test_failed_prove_cleans_up_and_keeps_evidence(drillyard: Shell, tmp_path: Path) -> None:
    broken = tmp_path / "tikv-server"
    broken.write_text("#!/bin/sh\nexit 7\n")
    broken.chmod(0o755)
    ran = drillyard("prove", "--topology", str(drillyard.topology()), "--tikv-binary", str(broken), "--json")
    assert ran.code == exit_codes.MEMBER_EXITED, ran
    document = ran.document
    assert document["error"]["culprit"] == "tikv0"
    assert document["down"]["is_clean"]
    assert document["down"]["is_data_deleted"]
    assert evidence_path(document["error"]).is_dir()
    assert [check["holds"] for check in document["checks"]][-1] is True
    assert drillyard("list", "--json").document["deployments"] == []


def test_wrong_member_state_error_suggests_a_fix(drillyard: Shell) -> None:
    assert drillyard("up", "--topology", str(drillyard.topology(1, 2)), "--name", "n").code == exit_codes.OK

    def suggested_fix(*words: str) -> str:
        ran = drillyard(*words, "--name", "n", "--json")
        assert ran.code == exit_codes.BAD_INPUT
        return str(ran.document["error"]["mend"])

    drillyard("stop", "tikv1", "--name", "n")
    assert suggested_fix("stop", "tikv1") == "`drillyard start tikv1 --name n`"
    assert suggested_fix("pause", "tikv1") == "`drillyard start tikv1 --name n`"
    drillyard("pause", "tikv0", "--name", "n")
    assert suggested_fix("pause", "tikv0") == "`drillyard resume tikv0 --name n`"
    assert suggested_fix("start", "tikv0") == "`drillyard resume tikv0 --name n`"
    assert suggested_fix("start", "pd0") == "see `drillyard status`"
    drillyard("down", "--name", "n")
    assert suggested_fix("stop", "tikv1") == "`drillyard up --name n`"


def test_a_lost_keeper_ends_the_wait_with_evidence(drillyard: Shell) -> None:
    assert drillyard("up", "--topology", str(drillyard.topology(1, 1))).code == exit_codes.OK
    drillyard("pause", "tikv0")
    waiting = drillyard.begin("verify", "--wait", "--timeout", "100")
    assert waiting.stdout is not None
    assert waiting.stdout.readline()
    journal = (drillyard.home / "deployments" / "default" / "journal.jsonl").read_text().splitlines()
    keeper = next(record for record in map(json.loads, journal) if record["what"] == "keeper-started")["keeper"]
    os.kill(keeper, signal.SIGKILL)
    _, err = waiting.communicate(timeout=PATIENCE_S)
    assert waiting.returncode == exit_codes.MEMBER_EXITED, err
    assert "  cause: keeper-lost\n" in err
    evidence = next(line for line in err.splitlines() if line.startswith("  evidence: "))
    assert (Path(evidence.removeprefix("  evidence: ")) / "deployment" / "journal.jsonl").exists()
    assert drillyard("up").code == exit_codes.OK, "the cluster should restart with its existing data"


def test_interrupted_prove_leaves_only_evidence(drillyard: Shell, tmp_path: Path) -> None:
    silent = tmp_path / "tikv-server"
    silent.write_text("#!/bin/sh\nexec sleep 1000\n")
    silent.chmod(0o755)
    topology = str(drillyard.topology(1, 1))
    proving = drillyard.begin("prove", "--name", "p", "--topology", topology, "--tikv-binary", str(silent))
    assert proving.stdout is not None
    while "health check timestamps passed" not in (line := proving.stdout.readline()):
        assert line, "the command exited before it could be interrupted"
    running = pids(drillyard("status", "--name", "p", "--json").document["deployment"])
    proving.send_signal(signal.SIGINT)
    _, err = proving.communicate(timeout=PATIENCE_S)
    assert proving.returncode == exit_codes.INTERRUPTED
    assert "error: p: interrupted; the cluster will be removed" in err
    evidence = next(line for line in err.splitlines() if line.startswith("  evidence: "))
    assert Path(evidence.removeprefix("  evidence: ")).is_dir()
    assert not any(is_running(pid) for pid in running.values())
    assert [path.name for path in (drillyard.home / "deployments" / "p").iterdir()] == ["evidence"]


def test_a_damaged_plan_is_listed_refused_and_removed(drillyard: Shell) -> None:
    assert drillyard("up", "--topology", str(drillyard.topology(1, 1))).code == exit_codes.OK
    assert drillyard("down").code == exit_codes.OK
    (drillyard.home / "deployments" / "default" / "plan.json").write_text("{")
    assert drillyard("list", "--json").document["unreadable"] == ["default"]
    ran = drillyard("verify", "--json")
    assert ran.code == exit_codes.BAD_INPUT
    assert "plan.json is damaged" in ran.document["error"]["text"]
    assert drillyard("down", "--delete-data").code == exit_codes.OK
    assert drillyard("list", "--json").document["unreadable"] == []


def html_report_path(out: str) -> Path:
    page = Path(
        next(line for line in out.splitlines() if line.startswith("HTML report: ")).removeprefix("HTML report: ")
    )
    assert page.is_file()
    return page


def check_bundle(bundle: Path, *members: str) -> None:
    """Assert that the evidence bundle and its archive both contain all records, logs and HTML reports."""
    expected = {"index.html", "bundle.json", "members.json", "timeline.txt", "deployment/plan.json"}
    expected |= {f"members/{member}.html" for member in members} | {f"logs/{member}.log" for member in members}
    with tarfile.open(bundle.with_name(f"{bundle.name}.tar.gz")) as archive:
        packed = {name.removeprefix(f"{bundle.name}/") for name in archive.getnames()}
    assert expected <= packed
    assert {str(path.relative_to(bundle)) for path in bundle.rglob("*")} == packed - {bundle.name}
    assert {Path(page).name for page in members} <= {
        one["name"] for one in json.loads((bundle / "members.json").read_text())
    }


def test_next_up_saves_evidence_of_an_unobserved_crash(drillyard: Shell) -> None:
    """If members crash while no command is watching, the next `up` saves the evidence before it restarts them.

    Later commands do not save a second bundle for the same crash.
    """
    topology = str(drillyard.topology(1, 1))
    ran = drillyard("up", "--topology", topology, "--json")
    assert ran.code == exit_codes.OK, ran
    running = pids(ran.document["report"])
    drillyard("pause", "tikv0")
    waiting = drillyard.begin("verify", "--wait", "--timeout", "100")
    assert waiting.stdout is not None
    assert waiting.stdout.readline(), "verify should print progress while it waits"
    waiting.kill()
    waiting.communicate(timeout=PATIENCE_S)
    for pid in running.values():
        os.kill(pid, signal.SIGKILL)
    until(lambda: set(states(drillyard).values()) == {"exited"}, "all members have exited", timeout_s=60)
    parent = drillyard.home / "deployments" / "default" / "evidence"
    assert list(parent.iterdir()) == []
    assert drillyard("up", "--topology", topology).code == exit_codes.OK
    bundle = next(path for path in parent.iterdir() if path.is_dir())
    assert bundle.name.endswith("-unasked-end")
    check_bundle(bundle, "pd0", "tikv0")
    page = (bundle / "index.html").read_text()
    assert "pd0 exited: SIGKILL, unexpected" in page
    assert "tikv0 was terminated by an external signal (SIGKILL)" in page
    assert drillyard("down", "--json").document["down"]["evidence"] == ""


# The tests below share a cluster. They come last so that it does not run alongside the clusters above.


def test_diagnose_reports_even_if_evidence_cannot_be_saved(small: Shell) -> None:
    evidence = small.home / "deployments" / "default" / "evidence"
    shutil.rmtree(evidence)
    evidence.write_text("no directory")
    try:
        ran = small("diagnose", "--json")
        as_text = small("diagnose")
    finally:
        evidence.unlink()
        evidence.mkdir(mode=0o700)
    assert ran.code == exit_codes.COULD_NOT_START, ran
    assert ran.document["report"]["is_ready"]
    assert "evidence could not be saved" in ran.document["error"]["text"]
    assert "error: evidence could not be saved" in as_text.err


def test_reset_deletes_keys_and_starts_stopped_members(small: Shell) -> None:
    address = small("connect").out.strip()

    async def put() -> bool:
        client = RawClient([address])
        try:
            return (await client.put(b"k", b"v")).is_ok
        finally:
            client.close()

    assert asyncio.run(put())
    assert "add --delete-data to confirm" in small("reset").err
    small("stop", "tikv0")
    document = small("reset", "--delete-data", "--json").document
    assert document["exit_code"] == exit_codes.OK
    assert document["reset"] == {"started": ["tikv0"], "resumed": [], "is_data_deleted": True, "evidence": ""}
    assert document["report"]["is_ready"]
    last = small("reset", "--delete-data").out.splitlines()[-1]
    assert last == "default was reset: no keys to delete; all 6 health checks pass, and the cluster is empty"


def test_ctrl_c_saves_evidence_and_reports_member_states(small: Shell) -> None:
    small("pause", "tikv0")
    for number, code in ((signal.SIGINT, exit_codes.INTERRUPTED), (signal.SIGTERM, exit_codes.TERMINATED)):
        waiting = small.begin("verify", "--wait", "--timeout", "100")
        assert waiting.stdout is not None
        assert waiting.stderr is not None
        assert waiting.stdout.readline(), "verify should print progress while it waits"
        waiting.send_signal(number)
        assert waiting.wait(PATIENCE_S) == code
        output = waiting.stderr.read()
        waiting.stdout.close()
        waiting.stderr.close()
        assert "Traceback" not in output
        assert "error: default: interrupted; the members keep running" in output
        assert "state: 1 of 2 members running (tikv0 paused)" in output
        evidence = next(line for line in output.splitlines() if line.startswith("  evidence: "))
        check_bundle(Path(evidence.removeprefix("  evidence: ")), "pd0", "tikv0")
    small("resume", "tikv0")
    assert small("verify", "--wait").code == exit_codes.OK


def test_verify_timeout_reports_the_unmet_condition(small: Shell) -> None:
    small("stop", "tikv0")
    ran = small("verify", "--wait", "--timeout", "0.5", "--json")
    assert ran.code == exit_codes.NOT_READY
    error = ran.document["error"]
    assert error["kind"] == "not-ready"
    assert error["gate"] == "processes"
    assert error["lacks"] == ["tikv0 is not running: it was stopped with `drillyard stop`"]
    assert error["next_command"] == "drillyard start tikv0"
    evidence_path(error)


def test_prove_rejects_an_existing_cluster(small: Shell) -> None:
    ran = small("prove", "--name", "default", "--json")
    assert ran.code == exit_codes.BAD_INPUT
    assert "already exists, but `prove` needs to create a new one" in ran.document["error"]["text"]
    assert small("verify").code == exit_codes.OK, "the existing cluster should be unaffected"


def test_port_conflict_reports_the_owner(small: Shell) -> None:
    topology = str(small.topology_path)
    ran = small("up", "--topology", topology, "--name", "second", "--json")
    assert ran.code == exit_codes.COULD_NOT_START
    assert "is in use by" in ran.document["error"]["text"]


def test_stopped_cluster_fails_verify_and_keeps_its_identity(small: Shell) -> None:
    first = small("up", "--json").document["report"]
    assert small("down").code == exit_codes.OK
    error = small("verify", "--json").document["error"]
    assert error["gate"] == "processes"
    assert error["next_command"] == "drillyard up"
    assert len(error["lacks"]) == 2, "the JSON output should list both stopped members"
    output = small("verify")
    assert output.out == ""
    assert output.err.splitlines() == ["error: default is down: no member is running", "  next: drillyard up"]
    again = small("up", "--json").document["report"]
    assert (again["cluster_id"], again["pd_endpoints"]) == (first["cluster_id"], first["pd_endpoints"])


def test_diagnose_prints_the_problem_and_the_report_path(small: Shell) -> None:
    """`diagnose` reports the same text as `verify` for a healthy cluster, a killed member and a stopped cluster."""
    ran = small("diagnose")
    assert ran.code == exit_codes.OK, ran
    assert "default is healthy: all 6 health checks pass" in ran.out
    check_bundle(html_report_path(ran.out).parent, "pd0", "tikv0")
    small("kill", "tikv0")
    ran = small("diagnose")
    assert ran.code == exit_codes.NOT_READY, ran
    page = html_report_path(ran.out)
    error = "default is not healthy: regions have lost their quorum: tikv0 was killed with `drillyard kill`"
    assert f"error: {error}" in ran.err
    assert f"  evidence: {page.parent}" in ran.err
    assert error.replace("`drillyard kill`", "<code>drillyard kill</code>") in page.read_text()
    output = small("diagnose", "--json").document
    assert output["error"]["text"] == small("verify", "--json").document["error"]["text"] == error
    assert output["evidence"] == output["error"]["evidence"] == str(evidence_path(output["error"]))
    assert small("down").code == exit_codes.OK
    ran = small("diagnose")
    assert ran.code == exit_codes.NOT_READY
    assert "is down: no member is running" in ran.err
    assert "is down: no member is running" in html_report_path(ran.out).read_text()
