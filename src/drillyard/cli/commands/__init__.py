"""The CLI commands, and the table that maps each command to its module.

To add a command, define it in a module of this package and list it here. A new action needs no command of its own,
because `act` runs any action.
"""

from __future__ import annotations

from importlib import import_module

import click

COMMAND_GROUPS = {  # help heading -> command -> module
    "Manage clusters": {
        "up": "clusters",
        "down": "clusters",
        "run": "running",
        "list": "clusters",
        "reset": "clusters",
        "scale": "members",
        "adopt": "clusters",
        "attach": "clusters",
    },
    "Check and monitor": {
        "status": "clusters",
        "verify": "clusters",
        "diagnose": "clusters",
        "logs": "clusters",
        "watch": "operating",
        "web": "operating",
    },
    "Read and write data": {
        "connect": "clusters",
        "get": "keys",
        "put": "keys",
        "scan": "keys",
        "leader": "keys",
        "load": "loads",
    },
    "Break and repair": {
        "fault": "faults",
        "kill": "members",
        "stop": "members",
        "start": "members",
        "restart": "members",
        "pause": "members",
        "resume": "members",
        "replace": "members",
        "act": "operating",
        "mcp": "operating",
    },
    "Run drills": {
        "practice": "practice",
        "drill": "drills",
        "campaign": "campaigns",
        "openenv": "training",
    },
    "Tools": {
        "render": "rendering",
        "prove": "clusters",
        "version": "simulation",
    },
}
# These test the emulator itself, so the main help mentions them in a footnote instead of listing them.
SELF_TESTS = {"sim": "simulation", "conformance": "simulation"}
COMMANDS = {name: module for group in (*COMMAND_GROUPS.values(), SELF_TESTS) for name, module in group.items()}


def load_command(name: str) -> click.Command:
    """Import and return a command. Modules define their commands directly or build them in `commands()`."""
    module = import_module(f"{__name__}.{COMMANDS[name]}")
    if hasattr(module, "commands"):
        made: dict[str, click.Command] = module.commands()
        return made[name]
    return next(one for one in vars(module).values() if isinstance(one, click.Command) and one.name == name)
