"""Tests that real PD members stay healthy in Docker while a minority of them hangs."""

from __future__ import annotations

import json
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

import pytest
from plain_compose import PATIENCE_S, REAL_PD, Project, image, must

from drillyard.model.topology import Role
from drillyard.runtimes.compose import compose_file
from drillyard.runtimes.kubernetes.manifests import READINESS_ENDPOINTS
from tests.support.waiting import until

pytestmark = pytest.mark.timeout(600)

POLLING_PATH = "/pd/api/v1/health"
POLL_TIMEOUT_S = 3  # how long PD waits for each member


@contextmanager
def running_pds(directory: Path, count: int, pd_image: str = REAL_PD) -> Iterator[tuple[Project, list[str]]]:
    """Start only the PD members of a rendered file, and yield the project and their names, the leader first."""
    file = directory / "compose.yaml"
    file.write_text(compose_file.render(compose_file.default_topology(count, 3)))
    names = [f"pd{number}" for number in range(count)]
    with Project(PD_IMAGE=pd_image) as project:
        project.use(file)
        project.up("--wait", *names)
        leader = json.loads(until(lambda: project.get("leader"), "PD has a leader", timeout_s=PATIENCE_S))["name"]
        yield project, sorted(names, key=lambda name: name != leader)


@contextmanager
def paused(project: Project, names: Sequence[str]) -> Iterator[None]:
    containers = [project.container(name).id for name in names]
    must("docker", "pause", *containers)
    try:
        yield
    finally:
        must("docker", "unpause", *containers)


def assert_stay_healthy(project: Project, names: Sequence[str]) -> None:
    """Wait until each member passes five new checks in a row. Fail if Docker calls one unhealthy before that."""
    containers = {name: project.container(name).id for name in names}

    def health_of(name: str) -> dict:
        return json.loads(must("docker", "inspect", "--format", "{{json .State.Health}}", containers[name]))

    earlier = {check["Start"] for name in names for check in health_of(name)["Log"]}

    def have_passed() -> bool:
        checks = []
        for name in names:
            health = health_of(name)
            assert health["Status"] == "healthy", f"{name} is {health['Status']}: {health['Log'][-1]['Output']}"
            checks += health["Log"]  # Docker keeps the last five
        return all(check["ExitCode"] == 0 and check["Start"] not in earlier for check in checks)

    until(have_passed, "five new health checks pass", timeout_s=PATIENCE_S)


def test_with_curl_two_hung_followers_of_five_leave_the_others_healthy(tmp_path: Path) -> None:
    with running_pds(tmp_path, 5) as (project, names), paused(project, names[3:]):
        assert_stay_healthy(project, names[:3])

        url = f"http://localhost:2379{READINESS_ENDPOINTS[Role.PD][0]}"
        for name in names[:3]:  # the request of the Kubernetes readiness probe, with its timeout
            until(
                lambda name=name: project.execute(name, "curl", "-fsS", "-m", "3", url).returncode == 0, "it is ready"
            )

        began = time.monotonic()
        assert project.execute(names[0], "curl", "-fsS", f"http://localhost:2379{POLLING_PATH}").returncode == 0
        assert time.monotonic() - began >= 2 * POLL_TIMEOUT_S, "PD no longer polls its members one after the other"


def test_with_wget_a_hung_leader_leaves_the_others_healthy_until_the_quorum_is_lost(tmp_path: Path) -> None:
    with (
        image("busybox-pd", REAL_PD, tmp_path / "image", with_wget=True) as busybox,
        running_pds(tmp_path, 3, busybox) as (project, names),
        paused(project, names[:1]),
    ):
        assert_stay_healthy(project, names[1:])
        with paused(project, names[1:2]):
            check = compose_file.health_check(Role.PD)
            until(lambda: project.execute(names[2], "sh", "-c", check).returncode, "the last PD fails its check")
