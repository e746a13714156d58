"""`server_info`: the host's CPUs, memory, data disk, load and kernel settings.

The items and keys are those that PD and TiKV share. Network interfaces and I/O rates are left out.
"""

from __future__ import annotations

import os
import platform
from collections.abc import Iterator, Mapping
from contextlib import suppress
from pathlib import Path

from drillyard.emulator.host import standard_host
from drillyard.emulator.host.metrics import cpu_count, memory_quota
from drillyard.emulator.host.storage import Storage
from drillyard.wire import diagnosticspb as pb

_ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64"}
_STANDARD_SYSCTL = {"net.core.somaxconn": "32768", "vm.overcommit_memory": "1", "vm.swappiness": "0"}
_STANDARD_LOAD = (0.2, 0.2, 0.2)


class ServerInfo:
    def __init__(self, storage: Storage) -> None:
        self._storage = storage

    async def describe(self, request: pb.ServerInfoRequest) -> pb.ServerInfoResponse:
        parts = {pb.HardwareInfo: self._hardware, pb.LoadInfo: _load, pb.SystemInfo: _system}
        items = [item for kind, read in parts.items() if request.tp in (pb.All, kind) for item in read()]
        items.sort(key=lambda item: (item.tp, item.name))
        return pb.ServerInfoResponse(items=items)

    def _hardware(self) -> Iterator[pb.ServerInfoItem]:
        machine = "x86_64" if standard_host.is_active() else platform.machine()
        cores = dict.fromkeys(("cpu-logical-cores", "cpu-physical-cores"), cpu_count())
        yield _item("cpu", "cpu", {"cpu-arch": _ARCHITECTURES.get(machine, machine), **cores})
        yield _item("memory", "memory", {"capacity": memory_quota()})
        total, free = self._storage.disk_space()
        sizes = {"total": total, "free": free, "used": total - free}
        shares = {"free-percent": f"{free / total:.2f}", "used-percent": f"{1 - free / total:.2f}"}
        yield _item("disk", "sda1", {"path": "/", **sizes, **shares})


def _load() -> Iterator[pb.ServerInfoItem]:
    averages = _STANDARD_LOAD if standard_host.is_active() else os.getloadavg()
    yield _item("cpu", "cpu", {f"load{span}": f"{load:.2f}" for span, load in zip((1, 5, 15), averages, strict=True)})
    total = memory_quota() if standard_host.is_active() else os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    yield _item("memory", "virtual", {"total": total})


def _system() -> Iterator[pb.ServerInfoItem]:
    yield _item("system", "sysctl", _STANDARD_SYSCTL if standard_host.is_active() else dict(_read_sysctl()))


def _read_sysctl() -> Iterator[tuple[str, str]]:
    for name in _STANDARD_SYSCTL:
        with suppress(OSError):
            yield name, Path("/proc/sys", *name.split(".")).read_text().strip()


def _item(kind: str, name: str, values: Mapping[str, object]) -> pb.ServerInfoItem:
    pairs = [pb.ServerInfoPair(key=key, value=str(value)) for key, value in values.items()]
    return pb.ServerInfoItem(tp=kind, name=name, pairs=pairs)
