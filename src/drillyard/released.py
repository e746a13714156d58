"""Modules of earlier releases that have moved. Programs that import them keep working.

An old module has the public names of the modules that took its place, and the old names of what was renamed.
"""

from __future__ import annotations

from importlib import import_module
from importlib.abc import Loader
from importlib.machinery import ModuleSpec
from types import ModuleType

MOVED = {
    "asgi_server": ("system.asgi_server",),
    "http_server": ("system.http_server",),
    "judge.campaigns": ("drills.campaigns",),
    "judge.grading": ("drills.grading",),
    "ledger": ("faults.ledger",),
    "member": ("model.member",),
    "observation": ("model.observation",),
    "outage_clients": ("probes.outage_clients",),
    "report": ("judge.report",),
    "resize": ("model.resize",),
    "scope": ("access",),
    "tape": ("drills.tape",),
    "topology": ("model.topology",),
    "topology_file": ("inputs.topology_file",),
    "waiting": ("system.waiting",),
}
RENAMED: dict[str, str] = {}  # the name today -> the released one


def spec_of(name: str) -> ModuleSpec | None:
    """For a module that the package does not have."""
    return ModuleSpec(name, _OldModule()) if name.removeprefix("drillyard.") in MOVED else None


class _OldModule(Loader):
    def exec_module(self, module: ModuleType) -> None:
        for moved in MOVED[module.__name__.removeprefix("drillyard.")]:
            for name, value in vars(import_module(f"drillyard.{moved}")).items():
                if not name.startswith("_"):
                    setattr(module, name, value)
                    setattr(module, RENAMED.get(name, name), value)
