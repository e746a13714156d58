"""Tests that subjects/tikv/docker-compose.yaml behaves as documented under plain `docker compose`."""

from __future__ import annotations

import contextlib
import json
import signal
import subprocess
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest
from plain_compose import (
    ARM64,
    EMULATED_PD,
    EMULATED_TIKV,
    FILE,
    LOCAL,
    PATIENCE_S,
    PDS,
    REAL_PD,
    SIX,
    TIKVS,
    Answering,
    Project,
    config,
    get,
    image,
    image_of_binary,
    interrupt,
    must,
)

from drillyard.api.options import ClusterOptions, render_compose
from tests.support.shell import Shell
from tests.support.waiting import until

MONITORING = FILE.with_name("monitoring.yaml")
OLD_FILE = Path(__file__).with_name("compose-ba2a10a.yaml")
pytestmark = pytest.mark.timeout(600)  # the tests take minutes on a busy machine

PD_PATH = "/pd/api/v1/ping"
TIKV_PATH = "/status"


@dataclass(frozen=True)
class Images:
    busybox_pd: str
    busybox_tikv: str
    toolless_pd: str


@pytest.fixture(scope="module")
def images(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Images]:
    """Build variants of the curl-only images: two with only BusyBox's wget, and one with neither tool."""
    home = tmp_path_factory.mktemp("images")
    with (
        image("busybox-pd", REAL_PD, home / "pd", with_wget=True) as pd,
        image("busybox-tikv", EMULATED_TIKV, home / "tikv", with_wget=True) as tikv,
        image("toolless-pd", EMULATED_PD, home / "toolless", with_wget=False) as toolless,
    ):
        yield Images(pd, tikv, toolless)


@pytest.fixture(scope="module")
def cluster() -> Iterator[Project]:
    """Start a cluster with plain `docker compose`, using a real PD and emulated TiKV."""
    with Project() as project:
        project.up()
        yield project


@pytest.fixture(scope="module")
def second() -> Iterator[Project]:
    """Start a second cluster, using the emulated PD for speed. Tests must leave all six members healthy."""
    with Project(PD_IMAGE=EMULATED_PD) as project:
        project.up()
        project.wait_until_healthy()
        project.wait_until_three_stores_are_up()
        yield project


@pytest.mark.parametrize(
    ("env_file", "pd", "tikv"),
    [
        (None, "pingcap/pd:v8.5.5", "pingcap/tikv:v8.5.5"),
        (ARM64, "pingcap/pd-arm64:v6.0.0", "pingcap/tikv-arm64:v6.0.0"),
        (LOCAL, REAL_PD, EMULATED_TIKV),
    ],
    ids=["no environment", "arm64.env", "local.env"],
)
def test_the_file_is_valid_and_names_its_images(env_file: Path | None, pd: str, tikv: str) -> None:
    assert config("--quiet", env_file=env_file) == ""
    services = json.loads(config("--format", "json", env_file=env_file))["services"]
    images = {name: service["image"] for name, service in services.items()}
    assert images == dict.fromkeys(PDS, pd) | dict.fromkeys(TIKVS, tikv)


def test_monitoring_is_added_on_loopback_and_changes_no_member() -> None:
    alone = json.loads(config("--format", "json"))["services"]
    services = json.loads(config("--format", "json", files=(FILE, MONITORING)))["services"]
    added = [services.pop("prometheus"), services.pop("grafana")]
    assert services == alone
    assert [port["host_ip"] for service in added for port in service["ports"]] == ["127.0.0.1"] * 2
    mounted = [volume["source"] for service in added for volume in service["volumes"] if volume["type"] == "bind"]
    assert [Path(folder).is_dir() for folder in mounted] == [True, True]


def test_one_file_can_hold_monitoring_and_takes_other_port_variables(tmp_path):
    file, variables = tmp_path / "compose.yaml", tmp_path / "ports.env"
    file.write_text(render_compose(ClusterOptions(runtime="compose"), monitoring=True, net_admin=True))
    names = "PD", "TIKV", "TIKV_STATUS", "PROM", "GRAFANA"
    variables.write_text("".join(f"{name}_HOST_PORT={port}\n" for port, name in enumerate(names, 1)) + "PD_PORT=6\n")
    command = "docker", "compose", "-f", file, "--env-file", variables, "config", "--format", "json"
    parsed = json.loads(subprocess.check_output(command))
    services = parsed["services"]
    assert sorted(port["published"] for one in services.values() for port in one.get("ports", ())) == list("23456")
    assert [services[name]["cap_add"] for name in SIX] == [["NET_ADMIN"]] * 6
    mounts = [mount for name in ("prometheus", "grafana") for mount in services[name]["configs"]]
    assert {parsed["configs"][mount["source"]]["content"].replace("$$", "$") for mount in mounts} == {
        path.read_text() for path in MONITORING.with_suffix("").rglob("*.*")
    }


def test_by_hand_the_first_pd_answers_and_three_stores_are_up(cluster: Project) -> None:
    until(lambda: cluster.get("health"), "the first PD answers", timeout_s=PATIENCE_S)
    cluster.wait_until_three_stores_are_up()
    status = f"http://localhost:{cluster.tikv_status_port}{TIKV_PATH}"
    until(lambda: get(status) is not None, "the first TiKV answers", timeout_s=PATIENCE_S)


def test_all_six_become_healthy(cluster: Project) -> None:
    cluster.wait_until_healthy()


def test_no_tikv_starts_before_every_pd_was_healthy(cluster: Project) -> None:
    healthy = max(cluster.wait_for_event("health_status: healthy", pd).at for pd in PDS)
    for name, container in cluster.containers().items():
        if name in TIKVS:
            assert container.started is not None
            assert container.started > healthy


def test_only_the_first_pd_and_the_first_tikv_are_published_and_only_on_loopback(cluster: Project) -> None:
    published = {name: container.published for name, container in cluster.containers().items()}
    assert published == {name: {} for name in SIX} | {
        "pd0": {"2379/tcp": [f"127.0.0.1:{cluster.pd_port}"]},
        "tikv0": {
            "20160/tcp": [f"127.0.0.1:{cluster.tikv_port}"],
            "20180/tcp": [f"127.0.0.1:{cluster.tikv_status_port}"],
        },
    }


def test_stop_is_graceful_and_keeps_the_data() -> None:
    with Project() as project:
        project.up("--wait")
        assert project.stores_up() == 3
        before = project.cluster_id()
        project.stop()
        assert set(project.that_ran()) == set(SIX)
        project.assert_ended_in_good_order()

        project.compose("down")
        volumes = sorted(f"{project.name}_{name}-data" for name in SIX)
        left = project.left()
        assert (left["container"], left["network"], sorted(left["volume"])) == ([], [], volumes)

        project.up("--wait")
        assert project.stores_up() == 3
        assert project.cluster_id() == before

        project.compose("kill")  # graceful shutdown was already checked above
        project.compose("down", "--volumes")
        assert project.left() == {"container": [], "network": [], "volume": []}


def test_the_old_compose_file_fails_and_the_current_one_reuses_its_volumes(tmp_path: Path) -> None:
    """The old file's open-file limit is too low.

    With that fixed, it reports healthy too early and `stop` kills a store.
    """
    settings = tmp_path / "tikv.toml"
    late = 'raftstore.pd-store-heartbeat-tick-interval = "10m"'  # makes the result independent of machine speed
    settings.write_text(f"rocksdb.max-open-files = 256\nraftdb.max-open-files = 256\n{late}\n")
    text = OLD_FILE.read_text().replace("--pd=", "--config=/tikv.toml --pd=")
    enough = tmp_path / "enough.yaml"
    enough.write_text(text.replace("      - tikv", f"      - {settings}:/tikv.toml\n      - tikv"))
    # some daemons reject the default of 100,000
    with Project(PD_IMAGE=EMULATED_PD, TIKV_OPEN_FILES="4096") as project:
        project.use(OLD_FILE)
        project.up()
        project.wait_for_event("die", "tikv0")
        assert "expect greater or equal to 123880" in project.compose("logs", "tikv0")
        adopted = Shell(tmp_path / "home")("adopt", project.name, "--json").document["deployment"]
        assert tuple(member["name"] for member in adopted["members"]) == SIX

        project.use(enough)
        project.up("--wait")
        assert project.stores_up() == 0
        until(
            lambda: any(one["status"].get("leader_count") for one in project.stores()),
            "a store leads",
            timeout_s=PATIENCE_S,
        )
        before = {one["store"]["id"] for one in project.stores()}
        project.compose("stop", "--timeout", "3", *TIKVS)
        assert 137 in [project.container(name).exit_code for name in TIKVS]
        assert "Waiting for leader eviction" in project.compose("logs", *TIKVS)

        project.use(FILE)
        project.up("--wait")
        assert project.stores_up() == 3
        assert before <= {one["store"]["id"] for one in project.stores()}


def test_real_stores_come_up_on_little_disk_and_stop_cleanly(real_tikv: Path, tmp_path: Path) -> None:
    with image_of_binary(real_tikv, tmp_path / "image") as real, Project(TIKV_IMAGE=real) as project:
        for _ in ("new", "with data"):
            project.up("--wait")
            assert project.stores_up() == 3
            used_mib = [int(project.execute(name, "du", "-sm", "/data").stdout.split()[0]) for name in TIKVS]
            assert sum(used_mib) < 1024, used_mib
            project.stop()
            project.assert_ended_in_good_order()
            project.compose("down")


def after(seconds: float) -> Callable[[Project, subprocess.Popen[bytes]], None]:
    def moment(_: Project, up: subprocess.Popen[bytes]) -> None:
        with contextlib.suppress(subprocess.TimeoutExpired):
            up.wait(seconds)

    return moment


def when_the_containers_exist(project: Project, _: subprocess.Popen[bytes]) -> None:
    until(lambda: set(project.containers()) == set(SIX), "all six containers exist", timeout_s=PATIENCE_S)


def when_a_pd_has_started(project: Project, _: subprocess.Popen[bytes]) -> None:
    until(project.that_ran, "a PD has started", timeout_s=PATIENCE_S)


def when_a_tikv_has_started(project: Project, _: subprocess.Popen[bytes]) -> None:
    until(lambda: set(project.that_ran()) & set(TIKVS), "a TiKV has started", timeout_s=PATIENCE_S)


@pytest.mark.parametrize(
    "moment",
    [after(0.2), after(1), after(3), when_the_containers_exist, when_a_pd_has_started, when_a_tikv_has_started],
    ids=["0.2 s", "1 s", "3 s", "containers exist", "a PD started", "a TiKV started"],
)
def test_stopping_during_startup_is_graceful(
    moment: Callable[[Project, subprocess.Popen[bytes]], None],
) -> None:
    with Project() as project:
        up = project.begin_up()
        moment(project, up)
        interrupt(up)
        project.stop_what_is_still_starting()
        project.assert_ended_in_good_order()
        has_begun = bool(project.left()["container"])
        project.compose("down", "--volumes")
        # a busy daemon can create the interrupted `up`'s network after `down`
        if not has_begun and project.left()["network"]:
            project.compose("down", "--volumes")
        assert project.left() == {"container": [], "network": [], "volume": []}


def test_images_that_have_curl_alone_become_healthy(cluster: Project) -> None:
    for service in ("pd0", "tikv0"):
        assert cluster.execute(service, "sh", "-c", "command -v curl && ! command -v wget").returncode == 0
    cluster.wait_until_healthy()


def test_images_that_have_the_wget_of_busybox_alone_become_healthy(images: Images) -> None:
    with Project(PD_IMAGE=images.busybox_pd, TIKV_IMAGE=images.busybox_tikv) as project:
        project.up()
        for service in ("pd0", "tikv0"):
            assert project.execute(service, "sh", "-c", "command -v wget && ! command -v curl").returncode == 0
        project.wait_until_healthy()


def test_an_image_without_curl_or_wget_fails_with_a_clear_message(images: Images, tmp_path: Path) -> None:
    impatient = {"healthcheck": {"start_period": "0s", "retries": 2}}
    overlay = tmp_path / "impatient.yaml"
    overlay.write_text(json.dumps({"services": dict.fromkeys(PDS, impatient)}))
    with Project(overlay=overlay, PD_IMAGE=images.toolless_pd) as project:
        failed = project.try_compose("up", "-d")
        assert failed.returncode != 0
        containers = project.containers()
        unhealthy = [name for name in PDS if f"{project.name}-{name}-1 is unhealthy" in failed.stderr]
        assert unhealthy, failed.stderr
        for name in unhealthy:
            assert containers[name].health == "unhealthy"
            assert "wget: not found" in containers[name].health_says
        assert [containers[name].started for name in TIKVS] == [None] * 3


@pytest.fixture(scope="module", params=["curl", "wget"])
def tool_image(request: pytest.FixtureRequest, images: Images) -> str:
    return EMULATED_TIKV if request.param == "curl" else images.busybox_tikv


@pytest.fixture(scope="module")
def answering(tool_image: str) -> Iterator[Answering]:
    with Answering(tool_image) as container:
        yield container


def line_of(service: str) -> str:
    """Return the service's health check command as the daemon receives it."""
    shell, line = json.loads(config("--format", "json"))["services"][service]["healthcheck"]["test"]
    assert shell == "CMD-SHELL"
    return str(line).replace("$$", "$")


@pytest.mark.parametrize(("service", "path"), [("pd0", PD_PATH), ("tikv0", TIKV_PATH)], ids=["pd", "tikv"])
def test_a_check_fails_on_an_http_error_and_passes_on_an_empty_answer(
    answering: Answering, service: str, path: str
) -> None:
    line = line_of(service)
    for code in (404, 500, 503):
        for body in ("", "[]"):
            answering.answer(code, path, body)
            failed = answering.shell(line)
            assert failed.returncode != 0, f"{code} {body!r}"
            assert str(code) in failed.stderr  # the check failed because of the HTTP status
    for body in ("", "[]"):
        answering.answer(200, path, body)
        passed = answering.shell(line)
        assert passed.returncode == 0, passed.stderr


@pytest.mark.parametrize("has_ipv6", [False, True], ids=["no IPv6", "IPv6"])
def test_a_check_passes_where_localhost_is_ipv6_first_and_the_server_knows_only_ipv4(
    tool_image: str, has_ipv6: bool
) -> None:
    with Answering(tool_image, f"--sysctl=net.ipv6.conf.all.disable_ipv6={0 if has_ipv6 else 1}") as container:
        assert container.shell("printf '::1 localhost\\n127.0.0.1 localhost\\n' >/etc/hosts").returncode == 0
        if has_ipv6 and tool_image != EMULATED_TIKV:
            container.answer(200, TIKV_PATH, "")
            only_localhost = container.shell("wget -q -T 2 -O /dev/null http://localhost:20180/status")
            assert only_localhost.returncode != 0, "this BusyBox tries both addresses, and the test proves nothing"
        for service, path in (("pd0", PD_PATH), ("tikv0", TIKV_PATH)):
            container.answer(200, path, "")
            passed = container.shell(line_of(service))
            assert passed.returncode == 0, passed.stderr
            container.answer(503, path, "")
            assert container.shell(line_of(service)).returncode != 0


def test_two_projects_run_side_by_side_by_the_variables(cluster: Project, second: Project) -> None:
    cluster.wait_until_three_stores_are_up()
    second.wait_until_three_stores_are_up()
    assert cluster.cluster_id() != second.cluster_id()
    assert {container.image for container in second.containers().values()} == {EMULATED_PD, EMULATED_TIKV}
    for project in (cluster, second):
        names = [f"{project.name}-{name}-1" for name in SIX]
        assert sorted(project.left()["container"]) == names
        assert sorted(item["store"]["address"] for item in project.stores()) == [f"{name}:20160" for name in TIKVS]


SIGNAL_THE_SERVER = """
import os, pathlib, sys
for process in pathlib.Path("/proc").glob("[0-9]*"):
    if process.name not in ("1", str(os.getpid())) and b"tikv.strict" in (process / "cmdline").read_bytes():
        os.kill(int(process.name), int(sys.argv[1]))
"""


def signal_the_server(project: Project, service: str, number: signal.Signals) -> None:
    """Signal the server from inside its container, bypassing Docker.

    The exit code is ignored, because the command exits together with the container.
    """
    project.execute(service, "python3", "-c", SIGNAL_THE_SERVER, str(int(number)))


def test_a_tikv_that_ends_by_an_error_is_started_again_and_its_store_comes_back(second: Project) -> None:
    def born() -> dict[str, int]:
        stores = [item["store"] for item in second.stores()]
        return {store["address"]: store["start_timestamp"] for store in stores if store["state_name"] == "Up"}

    before, birth = second.container("tikv1"), born()
    signal_the_server(second, "tikv1", signal.SIGKILL)
    second.wait_for_event("start", "tikv1", times=2)
    until(
        lambda: born().get("tikv1:20160", 0) > birth["tikv1:20160"],
        "the restarted store is Up",
        timeout_s=PATIENCE_S,
    )
    second.wait_until_healthy()
    after = second.container("tikv1")
    assert (after.id, after.restarts) == (before.id, before.restarts + 1)
    second.wait_until_three_stores_are_up()


@pytest.mark.parametrize("code", [137, 0], ids=["docker kill", "clean exit"])
def test_no_restart_after_docker_kill_or_a_clean_exit(second: Project, code: int) -> None:
    before = second.container("tikv2")
    if code:
        must("docker", "kill", before.id)
    else:
        signal_the_server(second, "tikv2", signal.SIGTERM)
    # The daemon applies the restart policy when it records the exit, so a restart would show as `restarting` here.
    assert must("docker", "wait", before.id).strip() == str(code)
    after = second.container("tikv2")
    assert (after.status, after.exit_code, after.restarts) == ("exited", code, before.restarts)
    second.up()
    second.wait_until_healthy()
    second.wait_until_three_stores_are_up()
