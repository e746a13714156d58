"""Preflight checks that run before any container is created: Compose version, file limits, images and ports."""

from __future__ import annotations

import asyncio

from drillyard.errors import PortTaken, StartRefused
from drillyard.model.topology import LOOPBACK
from drillyard.runtimes.compose import compose_file
from drillyard.runtimes.compose.docker import Docker, DockerCommandFailed, server_kind
from drillyard.runtimes.compose.plans import ComposePlan
from drillyard.runtimes.containers import container_settings
from drillyard.runtimes.contract import Notify
from drillyard.runtimes.store_settings import KV_FILES, RAFT_FILES
from drillyard.system import ports

MIN_COMPOSE_VERSION = (2, 23, 1)  # the first Compose version that supports inline `configs`
PULL_TIMEOUT_S = 1800.0
EMULATION_TEST_TIMEOUT_S = 120.0  # timeout for the no-op container that tests CPU emulation


def check_compose(plan: ComposePlan, version: tuple[int, ...]) -> None:
    has_settings = any(container_settings(plan.topology, member) for member in plan.topology.members)
    if has_settings and version and version < MIN_COMPOSE_VERSION:
        told, least = (".".join(str(part) for part in one) for one in (version, MIN_COMPOSE_VERSION))
        fix = f"install {least} or newer"
        raise DockerCommandFailed(f"`docker compose` {told} does not support inline configuration files", fix)


def check_open_files(plan: ComposePlan) -> None:
    variable = compose_file.TIKV_OPEN_FILES
    limit, needed = plan.environment[variable], compose_file.open_files_needed(plan.topology)
    if limit.isdecimal() and int(limit) < needed:
        fix = f"set {variable} to {needed} or more, or lower {KV_FILES} and {RAFT_FILES}"
        raise StartRefused(f"TiKV needs {needed} open files, but {variable} is {limit}", fix)


async def ensure_images(docker: Docker, plan: ComposePlan, host_arch: str, notify: Notify) -> dict[str, str]:
    """Pull any missing images and check that this machine can run them.

    Return the server kind (real or emulated) of each image.
    """
    kinds: dict[str, str] = {}
    for image in sorted({plan.image_of(member.role) for member in plan.topology.members}):
        found = await docker.inspect("image", image)
        if not found:
            notify(f"pulling {image}")
            try:
                await docker.run("pull", "--quiet", image, timeout_s=PULL_TIMEOUT_S)
            except DockerCommandFailed as refused:
                raise _missing_image_error(image, refused) from refused
            found = await docker.inspect("image", image)
        kinds[image] = server_kind((found[0].get("Config") or {}) if found else {})
        arch = str(found[0].get("Architecture", "")) if found else ""
        if arch and host_arch and arch != host_arch:
            notify(
                f"{image} is built for {arch}, but this machine is {host_arch}, so it will run slowly under emulation"
            )
            await _check_emulation(docker, image, arch, host_arch)
    return kinds


async def _check_emulation(docker: Docker, image: str, arch: str, host_arch: str) -> None:
    shell = ("--entrypoint", "/bin/sh", image, "-c", "exit 0")
    try:
        await docker.run("run", "--rm", "--network", "none", *shell, timeout_s=EMULATION_TEST_TIMEOUT_S)
    except DockerCommandFailed as refused:
        fix = "use multi-architecture images, such as pingcap/pd and pingcap/tikv"
        wrong = f"{image} is built for {arch}, which this {host_arch} machine cannot emulate"
        raise DockerCommandFailed(wrong, fix, refused.output) from refused


async def check_ports(docker: Docker, plan: ComposePlan) -> None:
    for (member, _), port in plan.published.items():
        if not ports.is_free(LOOPBACK, port):
            raise PortTaken(port, member, await find_port_owner(docker, port))


async def find_port_owner(docker: Docker, port: int) -> str:
    """Describe the container or process that is using the port."""
    by_docker = (await docker.run("ps", "--filter", f"publish={port}", "--format", "{{.Names}}")).split()
    return f"container {by_docker[0]}" if by_docker else await asyncio.to_thread(ports.describe_owner, port)


def _missing_image_error(image: str, refused: DockerCommandFailed) -> DockerCommandFailed:
    text = refused.output
    if image.startswith("drillyard/"):
        fix = "build it with scripts/build-images in your Drillyard checkout"
    elif refused.is_unknown_image:
        fix = "use an image and tag that exist, such as pingcap/tikv:v8.5.5"
    else:
        fix = (
            "check the image name and that its registry is reachable, or build local images with "
            "scripts/build-images in your Drillyard checkout"
        )
    last = text.strip().splitlines()[-1].strip() if text.strip() else refused.problem
    return DockerCommandFailed(f"image {image} is not available locally and cannot be pulled: {last}", fix, text)
