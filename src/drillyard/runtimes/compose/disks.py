"""Implements `contract.DiskControl` for containers: a sidecar writes a placeholder file to the store's volume."""

from __future__ import annotations

from pathlib import Path

from drillyard.errors import NotSupported
from drillyard.model.member import Ability, DeployedMember
from drillyard.runtimes import data_dirs, placeholder
from drillyard.runtimes.compose import sidecars
from drillyard.runtimes.compose.docker import Docker
from drillyard.runtimes.compose.plans import ComposePlan
from drillyard.system.waiting import run_shielded


class VolumeDiskControl:
    def __init__(self, docker: Docker, plan: ComposePlan) -> None:
        self._docker = docker
        self._plan = plan

    def directory_usage(self, directory: Path) -> data_dirs.DirectoryUsage:
        return data_dirs.measure_usage(directory)

    async def limit_space(self, member: DeployedMember, limit_bytes: int, capacity_bytes: int) -> None:
        # Shielded so that a cancelled resize cannot complete after the fault has been undone.
        await run_shielded(self._resize_placeholder(member, capacity_bytes - limit_bytes))

    async def renew_space_limit(self, member: DeployedMember, limit_bytes: int) -> bool:
        return True

    async def remove_space_limit(self, member: DeployedMember, *, is_repair: bool = False) -> bool:
        await self._resize_placeholder(member, 0)
        return True

    async def sync_delay_obstacle(self, member: DeployedMember) -> str:
        return "it runs in a container"

    async def delay_syncs(self, member: DeployedMember, delay_ms: float) -> float:
        raise NotSupported(f"{member.name} cannot {Ability.SYNC_DELAY}", "use the local runtime")

    async def remove_sync_delay(self, member: DeployedMember) -> bool:
        return True

    async def _resize_placeholder(self, member: DeployedMember, size: int) -> None:
        """Resize the placeholder file in the member's volume. Also works while the member is down."""
        volume = self._plan.volume_of(member.name)
        if await self._docker.inspect("volume", volume):  # mounting a missing volume would create it
            options = ("--network", "none", "--volume", f"{volume}:/data", *sidecars.capability_options("DAC_OVERRIDE"))
            source = sidecars.source_of(placeholder)
            await self._docker.run(*sidecars.command(self._plan.name, options, source, "/data", str(size)))
