"""The CLI commands, and the table that maps each command to its module.

To add a command, define it in a module of this package and list it here. A new action needs no command of its own,
because `act` runs any action.
"""

from __future__ import annotations

from importlib import import_module

import click

COMMANDS = {
    "up": "clusters",
    "verify": "clusters",
    "diagnose": "clusters",
    "prove": "clusters",
    "status": "clusters",
    "list": "clusters",
    "logs": "clusters",
    "connect": "clusters",
    "get": "keys",
    "put": "keys",
    "scan": "keys",
    "adopt": "clusters",
    "attach": "clusters",
    "render": "rendering",
    "down": "clusters",
    "reset": "clusters",
    "scale": "members",
    "start": "members",
    "stop": "members",
    "restart": "members",
    "kill": "members",
    "pause": "members",
    "resume": "members",
    "replace": "members",
    "watch": "operating",
    "web": "operating",
    "act": "operating",
    "mcp": "operating",
    "fault": "faults",
    "load": "loads",
    "drill": "drills",
    "campaign": "campaigns",
    "sim": "simulation",
    "conformance": "simulation",
    "version": "simulation",
}


def command_of(name: str) -> click.Command:
    """Import and return a command. Modules define their commands directly or build them in `commands()`."""
    module = import_module(f"{__name__}.{COMMANDS[name]}")
    if hasattr(module, "commands"):
        made: dict[str, click.Command] = module.commands()
        return made[name]
    return next(one for one in vars(module).values() if isinstance(one, click.Command) and one.name == name)
