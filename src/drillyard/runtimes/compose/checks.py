"""What may refuse a start in containers before anything is made: Compose's version, limits, images, ports."""

from __future__ import annotations

import asyncio

from drillyard.errors import PortTaken, StartRefused
from drillyard.model.topology import LOOPBACK
from drillyard.runtimes.compose import compose_file
from drillyard.runtimes.compose.docker import Docker, DockerRefused, kind_of
from drillyard.runtimes.compose.plans import ComposePlan
from drillyard.runtimes.containers import settings_of
from drillyard.runtimes.contract import Notify
from drillyard.runtimes.store_settings import KV_FILES, RAFT_FILES
from drillyard.system import ports

CONFIGS_SINCE = (2, 23, 1)  # of Compose: settings written into the file
PULL_S = 1800.0
TRIAL_S = 120.0  # for a container that does nothing


def check_compose(plan: ComposePlan, version: tuple[int, ...]) -> None:
    has_settings = any(settings_of(plan.topology, member) for member in plan.topology.members)
    if has_settings and version and version < CONFIGS_SINCE:
        told, least = (".".join(str(part) for part in one) for one in (version, CONFIGS_SINCE))
        fix = f"install {least} or newer"
        raise DockerRefused(f"`docker compose` {told} cannot write settings into a container", fix)


def check_open_files(plan: ComposePlan) -> None:
    variable = compose_file.TIKV_OPEN_FILES
    limit, needed = plan.environment[variable], compose_file.open_files_needed(plan.topology)
    if limit.isdecimal() and int(limit) < needed:
        fix = f"set {variable} to {needed} or more, or lower {KV_FILES} and {RAFT_FILES}"
        raise StartRefused(f"a TiKV needs {needed} open files, and {variable} is {limit}", fix)


async def have_images(docker: Docker, plan: ComposePlan, host_arch: str, notify: Notify) -> dict[str, str]:
    """Every image is here and fits the machine, or the start is refused before anything is made. Which kind of
    server is in each."""
    kinds: dict[str, str] = {}
    for image in sorted({plan.image_of(member.role) for member in plan.topology.members}):
        found = await docker.inspect("image", image)
        if not found:
            notify(f"pulling {image}")
            try:
                await docker.run("pull", "--quiet", image, timeout_s=PULL_S)
            except DockerRefused as refused:
                raise _missing(image, refused) from refused
            found = await docker.inspect("image", image)
        kinds[image] = kind_of((found[0].get("Config") or {}) if found else {})
        arch = str(found[0].get("Architecture", "")) if found else ""
        if arch and host_arch and arch != host_arch:
            notify(f"{image} is made for {arch}, this machine is {host_arch}: it runs under emulation, and slowly")
            await _check_emulation(docker, image, arch, host_arch)
    return kinds


async def _check_emulation(docker: Docker, image: str, arch: str, host_arch: str) -> None:
    shell = ("--entrypoint", "/bin/sh", image, "-c", "exit 0")
    try:
        await docker.run("run", "--rm", "--network", "none", *shell, timeout_s=TRIAL_S)
    except DockerRefused as refused:
        fix = "name a multi-architecture image, such as pingcap/pd and pingcap/tikv"
        wrong = f"{image} is made for {arch}; this machine is {host_arch} and cannot emulate that"
        raise DockerRefused(wrong, fix, refused.output) from refused


async def check_ports(docker: Docker, plan: ComposePlan) -> None:
    for (member, _), port in plan.published.items():
        if not ports.is_free(LOOPBACK, port):
            raise PortTaken(port, member, await owner_of(docker, port))


async def owner_of(docker: Docker, port: int) -> str:
    """The owner of the port: a container by its name, else a process."""
    by_docker = (await docker.run("ps", "--filter", f"publish={port}", "--format", "{{.Names}}")).split()
    return f"container {by_docker[0]}" if by_docker else await asyncio.to_thread(ports.owner_of, port)


def _missing(image: str, refused: DockerRefused) -> DockerRefused:
    text = refused.output
    if image.startswith("drillyard/"):
        fix = "scripts/build-images makes it"
    elif refused.is_unknown_image:
        fix = "name an image and a tag that exist, such as pingcap/tikv:v8.5.5"
    else:
        fix = "see that its name is right and its registry can be reached; docs/compose.md tells how to do without one"
    last = text.strip().splitlines()[-1].strip() if text.strip() else refused.problem
    return DockerRefused(f"image {image} is not here and cannot be pulled: {last}", fix, text)
