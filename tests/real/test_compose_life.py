"""Tests the lifecycle of Compose clusters through the CLI and API, including adoption, scaling and relays."""

from __future__ import annotations

import os
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from compose_subject import EMULATED, REAL_PD, docker, inspect, objects_of, remove_project

import drillyard
from drillyard.cli import exit_codes
from tests.support.shell import Shell
from tests.support.waiting import until

ROOT = Path(__file__).resolve().parents[2]
FILE = ROOT / "subjects" / "tikv" / "docker-compose.yaml"
RELAY = {"DRILLYARD_REACH": "relay", "DRILLYARD_RELAY_IMAGE": EMULATED.tikv or ""}
QUICK = ("--runtime", "compose", "--profile", "laptop")


@pytest.fixture
def yard(tmp_path: Path) -> Iterator[Shell]:
    shell = Shell(tmp_path / "home")
    shell.env |= {"PD_IMAGE": EMULATED.pd or "", "TIKV_IMAGE": EMULATED.tikv or ""}
    yield shell
    for plan in (shell.home / "deployments").glob("*/compose.json"):
        shell("down", "--name", plan.parent.name, "--delete-data")
        remove_project(f"drillyard-{plan.parent.name}")


@pytest.fixture
def plain_project() -> Iterator[str]:
    """Start the Compose file with plain `docker compose` on non-default ports, and yield the project name."""
    project = f"plain-{os.urandom(4).hex()}"
    ports = {"PD_PORT": "14379", "TIKV_PORT": "14160", "TIKV_STATUS_PORT": "14180"}
    images = {"PD_IMAGE": EMULATED.pd or "", "TIKV_IMAGE": EMULATED.tikv or ""}
    command = ["docker", "compose", "-p", project, "-f", str(FILE), "up", "-d"]
    try:
        subprocess.run(command, env={**os.environ, **ports, **images}, check=True, timeout=120)
        yield project
    finally:
        remove_project(project)


def test_a_cluster_that_plain_compose_started_is_adopted_operated_and_taken_down(
    yard: Shell, plain_project: str
) -> None:
    adopted = yard("adopt", plain_project, "--name", "mine", "--json")
    assert adopted.code == exit_codes.OK, adopted
    assert [one["name"] for one in adopted.document["deployment"]["members"]] == [
        *(f"pd{at}" for at in range(3)),
        *(f"tikv{at}" for at in range(3)),
    ]
    assert yard("verify", "--wait", "--name", "mine").code == exit_codes.OK
    assert yard("connect", "--name", "mine", "--json").document["network"]["published"] == {
        "pd0:2379": "127.0.0.1:14379",
        "tikv0:20160": "127.0.0.1:14160",
        "tikv0:20180": "127.0.0.1:14180",
    }
    assert yard("kill", "tikv1", "--name", "mine", "--json").document["member"]["state"] == "stopped"
    assert yard("verify", "--name", "mine").code == exit_codes.NOT_READY
    assert yard("restart", "tikv1", "--name", "mine").code == exit_codes.OK
    assert yard("verify", "--wait", "--name", "mine").code == exit_codes.OK
    down = yard("down", "--name", "mine", "--delete-data", "--json").document["down"]
    assert (down["is_clean"], down["checked_containers"], len(down["stopped"])) == (True, 6, 6)
    assert objects_of(plain_project) == []


def test_adopting_an_unknown_project_lists_the_existing_ones(yard: Shell, plain_project: str) -> None:
    ran = yard("adopt", "no-such-project", "--json")
    assert ran.code == exit_codes.BAD_INPUT
    assert plain_project in ran.document["error"]["mend"]


@pytest.mark.long
def test_deployments_side_by_side_have_ports_of_their_own(yard: Shell) -> None:
    names = ("left", "right")
    published = []
    for name in names:
        ran = yard("up", *QUICK, "--name", name, "--pd", "1", "--tikv", "1", "--json")
        assert ran.code == exit_codes.OK, ran
        published.append(set(yard("connect", "--name", name, "--json").document["network"]["published"].values()))
    assert not published[0] & published[1]
    assert [yard("verify", "--name", name).code for name in names] == [exit_codes.OK] * 2
    assert yard("down", "--name", "left", "--delete-data").code == exit_codes.OK
    assert yard("verify", "--name", "right").code == exit_codes.OK, "the other cluster should be unaffected"


def test_a_cluster_from_another_home_directory_is_not_touched(yard: Shell, tmp_path: Path) -> None:
    small = (*QUICK, "--pd", "1", "--tikv", "1")
    assert yard("up", *small).code == exit_codes.OK
    other = Shell(tmp_path / "other")
    other.env |= {"PD_IMAGE": EMULATED.pd or "", "TIKV_IMAGE": EMULATED.tikv or ""}
    ran = other("up", *small, "--json")
    assert ran.code == exit_codes.BAD_INPUT
    assert "does not belong to this Drillyard home directory" in ran.document["error"]["text"]
    assert yard("down").code == exit_codes.OK
    assert other("up", *small).code == exit_codes.BAD_INPUT, "the volumes still belong to the first home directory"
    plan = other.home / "deployments" / "default" / "compose.json"
    plan.parent.mkdir(parents=True)
    plan.write_text((yard.home / "deployments" / "default" / "compose.json").read_text())
    assert yard("up").code == exit_codes.OK
    for words in (("status",), ("kill", "tikv0"), ("up",), ("down", "--delete-data")):
        assert other(*words).code == exit_codes.BAD_INPUT, words
    assert yard("verify").code == exit_codes.OK
    plan.unlink()


def test_a_compose_run_container_is_not_a_member(yard: Shell) -> None:
    assert yard("up", *QUICK, "--pd", "1", "--tikv", "1").code == exit_codes.OK
    directory = yard.home / "deployments" / "default"
    files = ("-p", "drillyard-default", "--project-directory", str(directory))
    run = ("run", "-d", "--no-deps", "--entrypoint", "sleep", "tikv0", "60")
    subprocess.run(["docker", "compose", *files, *run], env=yard.env, check=True, capture_output=True)
    assert yard("verify").code == exit_codes.OK
    assert yard("restart", "tikv0").code == exit_codes.OK
    assert yard("down", "--delete-data", "--json").document["down"]["is_clean"]
    assert objects_of("drillyard-default") == []


def test_the_same_name_on_another_runtime_is_refused(yard: Shell) -> None:
    assert yard("up", *QUICK, "--pd", "1", "--tikv", "1").code == exit_codes.OK
    ran = yard("up", "--runtime", "local", "--json")
    assert ran.code == exit_codes.BAD_INPUT
    assert "exists on the compose runtime" in ran.document["error"]["text"]


def relays() -> str:
    return docker("ps", "-aq", "--filter", "label=drillyard.relay")


def test_health_checks_work_through_a_relay(yard: Shell) -> None:
    yard.env |= RELAY
    ran = yard("up", *QUICK, "--json")
    assert ran.code == exit_codes.OK, ran
    assert any("through the relay" in entry["text"] for entry in ran.document["report"]["timeline"])
    assert relays() == "", "the relay should exit with the command"
    docker("kill", "drillyard-default-tikv2-1")
    ran = yard("verify", "--json")
    assert (ran.code, ran.document["error"]["culprit"]) == (exit_codes.NOT_READY, "tikv2")


def test_a_relay_ends_with_a_command_that_was_killed(yard: Shell) -> None:
    yard.env |= RELAY
    assert yard("up", *QUICK, "--pd", "1", "--tikv", "1").code == exit_codes.OK
    assert yard("pause", "tikv0").code == exit_codes.OK
    waiting = yard.begin("verify", "--wait")
    assert waiting.stdout is not None
    for line in waiting.stdout:
        if "through the relay" in line:
            break
    assert relays()
    waiting.send_signal(signal.SIGKILL)
    waiting.communicate(timeout=30)
    until(lambda: not relays(), "the relay exits with its command", interval_s=0.1)


def test_logs_are_followed_through_a_restart(yard: Shell) -> None:
    assert yard("up", *QUICK, "--pd", "1", "--tikv", "1").code == exit_codes.OK
    following = yard.begin("logs", "tikv0", "--follow", "--lines", "1")
    assert following.stdout is not None
    try:
        following.stdout.readline()  # skip the last existing line; the rest is new output
        assert yard("restart", "tikv0").code == exit_codes.OK
        told = []
        for line in following.stdout:
            told.append(line)
            if "TiKV is ready to serve" in line:
                break
        assert any("received signal to exit" in line for line in told), told
    finally:
        following.kill()
        following.communicate()


def members_by_hand(yard: Shell, name: str = "default") -> list[str]:
    """Return the running services that plain `docker compose ps` finds from the cluster's Compose file."""
    where = ("-p", f"drillyard-{name}", "--project-directory", str(yard.home / "deployments" / name))
    command = ["docker", "compose", *where, "ps", "--services"]
    return sorted(subprocess.run(command, capture_output=True, text=True, check=True).stdout.split())


def test_a_cluster_grows_and_shrinks_with_its_compose_file_and_keeps_its_data(yard: Shell) -> None:
    """This also covers a `scale` command that is killed midway."""
    assert yard("up", *QUICK, "--pd", "1", "--tikv", "1").code == exit_codes.OK
    assert members_by_hand(yard) == ["pd0", "tikv0"]
    assert yard("put", "cart", "3 bolts").code == exit_codes.OK
    grown = yard("scale", "--tikv", "3", "--json")
    assert grown.code == exit_codes.OK, grown
    assert grown.document["report"]["survivability"]["tikv"]["may_fail"] == 1, "three replicas"
    assert members_by_hand(yard) == ["pd0", "tikv0", "tikv1", "tikv2"]
    shrinking = yard.begin("scale", "--tikv", "2")
    assert shrinking.stdout is not None
    assert any("PD is moving regions" in line for line in shrinking.stdout)
    shrinking.kill()
    shrinking.communicate()
    assert yard("scale", "--tikv", "2").code == exit_codes.OK
    assert members_by_hand(yard) == ["pd0", "tikv0", "tikv1"]
    assert yard("get", "cart").out == "3 bolts\n"
    assert yard("down", "--delete-data", "--json").document["down"]["is_clean"]
    assert objects_of("drillyard-default") == []


@pytest.mark.timeout(300)
def test_several_real_pds_join_and_leave_at_once(yard: Shell) -> None:
    yard.env["PD_IMAGE"] = REAL_PD.pd or ""
    assert yard("up", "-n", "sized", *QUICK, "--pd", "1", "--tikv", "1").code == exit_codes.OK
    for pds in (["pd0", "pd1", "pd2"], ["pd0"]):
        scaled = yard("scale", "-n", "sized", "--pd", str(len(pds)))
        assert scaled.code == exit_codes.OK, scaled
        assert members_by_hand(yard, "sized") == [*pds, "tikv0"]


def test_no_emulated_member_is_added_from_a_rebuilt_image(yard: Shell) -> None:
    image = yard.env["TIKV_IMAGE"] = f"drillyard/rebuilt:{os.urandom(4).hex()}"
    docker("tag", EMULATED.tikv or "", image)
    try:
        assert yard("up", "-n", "sized", *QUICK, "--pd", "1", "--tikv", "1").code == exit_codes.OK
        docker("tag", EMULATED.pd or "", image)
        refused = yard("scale", "-n", "sized", "--tikv", "2")
        assert refused.code == exit_codes.BAD_INPUT
        assert "another release" in refused.err
        assert members_by_hand(yard, "sized") == ["pd0", "tikv0"]
    finally:
        docker("rmi", image)


def test_containers_that_were_stopped_by_hand_come_up_again(yard: Shell) -> None:
    assert yard("up", *QUICK).code == exit_codes.OK
    names = docker("ps", "-q", "--filter", "label=com.docker.compose.project=drillyard-default").split()
    docker("stop", *names)
    assert yard("verify").code == exit_codes.NOT_READY
    ran = yard("up", "--json")
    assert ran.code == exit_codes.OK, ran
    assert [member["state"] for member in ran.document["report"]["members"]] == ["running"] * 6


def test_an_adopted_cluster_is_forgotten_when_it_is_down(yard: Shell, plain_project: str) -> None:
    assert yard("adopt", plain_project, "--name", "mine").code == exit_codes.OK
    down = yard("down", "--name", "mine", "--json").document["down"]
    assert (down["is_clean"], down["is_data_deleted"], len(down["kept"])) == (True, False, 6)
    assert yard("list", "--json").document["deployments"] == []


def test_the_python_api(tmp_path: Path) -> None:
    wanted = {"runtime": "compose", "pd_image": EMULATED.pd, "tikv_image": EMULATED.tikv, "profile": "laptop"}
    with drillyard.cluster_sync("api", home=tmp_path / "home", **wanted) as cluster:  # type: ignore[arg-type]
        assert cluster.report is not None
        assert cluster.report.proven == "emulated PD 8.1.0, emulated TiKV 8.1.0"
        assert cluster.kill("tikv0").container == "drillyard-api-tikv0-1"
        cluster.start("tikv0")
        assert cluster.verify(wait_s=60).is_ready
        assert inspect("drillyard-api-tikv0-1")["State"]["Running"]
    assert objects_of("drillyard-api") == []
