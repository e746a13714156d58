"""Disks of local stores, as `contract.Disks` has them.

An emulated store takes a limit over HTTP (emulator/host/space.py), which ends by itself unless it is sent again. A real
one gets a placeholder.
"""

from __future__ import annotations

from drillyard.clients.calls import CallFailed
from drillyard.errors import RuntimeRefusal
from drillyard.model.member import EMULATED, DeployedMember
from drillyard.runtimes import placeholder
from drillyard.runtimes.local.controls import Silences, ask_emulator, expiring

PATH = "/drillyard/space"


class LocalDisks:
    def __init__(self) -> None:
        self._silences = Silences()

    async def limit(self, member: DeployedMember, limit_bytes: int, capacity_bytes: int) -> None:
        if member.kind == EMULATED:
            await ask_emulator(member, PATH, expiring(limit_bytes=limit_bytes))
            return
        try:
            placeholder.resize(member.data_dir, capacity_bytes - limit_bytes)
        except OSError as error:
            fix = "use a home on a file system with sparse files, or give the store a smaller raftstore.capacity"
            raise RuntimeRefusal(f"{member.name} cannot get a placeholder: {error}", fix) from error

    async def renew(self, member: DeployedMember, limit_bytes: int) -> bool:
        if member.kind != EMULATED:
            return placeholder.path_in(member.data_dir).exists()
        if member.running:
            await ask_emulator(member, PATH, expiring(limit_bytes=limit_bytes))
        return True

    async def free(self, member: DeployedMember) -> bool:
        if member.kind != EMULATED:
            placeholder.resize(member.data_dir, 0)
        elif member.running:
            try:
                await ask_emulator(member, PATH, expiring(limit_bytes=None))
            except CallFailed:
                return self._silences.has_expired(member)
            self._silences.end(member)
        return True
