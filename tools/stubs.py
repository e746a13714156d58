"""Generate type stubs for the names that Drillyard creates or imports dynamically."""

from __future__ import annotations

import inspect

import drillyard
from drillyard import compat
from drillyard.api.action_methods import ActionMethods, BlockingActionMethods

HEAD = """\
# Generated from the table of actions by `./yard docs pages`.
# fmt: off
# ruff: noqa: E501

from typing import Any

from drillyard.health.report import MemberRow, Report
"""


def action_methods_stub() -> str:
    lines = [HEAD]
    for methods in (ActionMethods, BlockingActionMethods):
        lines.append(f"class {methods.__name__}:")
        for name, method in vars(methods).items():
            if inspect.isfunction(method):
                prefix = "async def" if inspect.iscoroutinefunction(method) else "def"
                signature = str(inspect.signature(method)).replace("'", "")
                lines.append(f"    {prefix} {name}{signature}: ...")
        lines.append("")
    return "\n".join(lines)


def _defining_module(name: str) -> str:
    """Return the module to import a public name from. Constants and aliases are in `drillyard.api`."""
    value = getattr(drillyard, name)
    return str(value.__module__) if getattr(value, "__name__", "") == name else "drillyard.api"


def package_stub() -> str:
    homes = {name: _defining_module(name) for name in drillyard.__all__}
    old = compat.old_names_of(homes)
    imports = [f"from {home} import {name} as {name}" for name, home in homes.items() if name not in old]
    aliases = [f"{name} = {current}" for name, current in old.items()]
    head = "# Generated from `__all__` by `./yard docs pages`.\n# fmt: off\n# isort: skip_file\n"
    return "\n".join([head, *imports, "", *aliases, "", "__version__: str", ""])
