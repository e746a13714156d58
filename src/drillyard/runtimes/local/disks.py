"""Implementation of `contract.DiskControl` for local members.

Space limits and fsync delays are sent to emulated members over HTTP, and a real server's fsync delay to its relay.
These settings expire unless they are renewed. A real store's space is limited with a sparse placeholder file.
"""

from __future__ import annotations

from pathlib import Path
from typing import Any

from drillyard.clients.calls import CallFailed
from drillyard.errors import RuntimeRefusal
from drillyard.model.member import EMULATED, DeployedMember
from drillyard.runtimes import data_dirs, placeholder
from drillyard.runtimes.local.controls import UnresponsiveMembers, call_control_endpoint, call_relay, with_expiry
from drillyard.wire.controls import SPACE, SYNCS


class LocalDiskControl:
    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._unresponsive = UnresponsiveMembers()

    def directory_usage(self, directory: Path) -> data_dirs.DirectoryUsage:
        return data_dirs.measure_usage(directory)

    async def limit_space(self, member: DeployedMember, limit_bytes: int, capacity_bytes: int) -> None:
        if member.kind == EMULATED:
            await call_control_endpoint(self._directory, member, SPACE, with_expiry(limit_bytes=limit_bytes))
            return
        try:
            placeholder.resize(member.data_dir, capacity_bytes - limit_bytes)
        except OSError as error:
            fix = (
                "set DRILLYARD_HOME to a file system that supports sparse files, or lower the store's "
                "raftstore.capacity"
            )
            raise RuntimeRefusal(
                f"cannot create the placeholder file that fills the disk of {member.name}: {error}", fix
            ) from error

    async def renew_space_limit(self, member: DeployedMember, limit_bytes: int) -> bool:
        if member.kind != EMULATED:
            return placeholder.file_path(member.data_dir).exists()
        if member.running:
            await call_control_endpoint(self._directory, member, SPACE, with_expiry(limit_bytes=limit_bytes))
        return True

    async def remove_space_limit(self, member: DeployedMember, *, is_repair: bool = False) -> bool:
        if member.kind == EMULATED:
            repair = {"is_repair": True} if is_repair else {}  # older members reject it, and their limit expires
            return await self._clear_fault(member, SPACE, limit_bytes=None, **repair)
        placeholder.resize(member.data_dir, 0)
        return True

    async def sync_delay_obstacle(self, member: DeployedMember) -> str:
        return "" if member.kind == EMULATED else str((await self._send(member, SYNCS, None)).get("obstacle", ""))

    async def delay_syncs(self, member: DeployedMember, delay_ms: float) -> float:
        state = await self._send(member, SYNCS, with_expiry(delay_ms=delay_ms))
        if "obstacle" in state:  # the member was restarted, and its new relay has no filter
            raise RuntimeRefusal(f"the disk of {member.name} cannot be slowed: {state['obstacle']}")
        return float(state["measured_ms"])

    async def remove_sync_delay(self, member: DeployedMember) -> bool:
        return await self._clear_fault(member, SYNCS, delay_ms=0)

    async def _send(self, member: DeployedMember, path: str, settings: object) -> Any:
        if member.kind == EMULATED:
            return await call_control_endpoint(self._directory, member, path, settings)
        return await call_relay(self._directory, member, {path: settings})

    async def _clear_fault(self, member: DeployedMember, path: str, **settings: object) -> bool:
        """Send settings that clear a fault. Return True if they were applied or the fault has certainly expired."""
        if member.running:
            try:
                await self._send(member, path, with_expiry(**settings))
            except CallFailed:
                return self._unresponsive.has_expired(member)
            self._unresponsive.mark_responsive(member)
        return True
