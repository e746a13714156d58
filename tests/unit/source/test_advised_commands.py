"""Checks that every command suggested in an error message includes the cluster's name.

Without `--name`, the command would act on a different cluster and could destroy its data.
"""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from pathlib import Path

import click
import pytest

from drillyard.cli import main

SOURCE = Path(__file__).parents[3] / "src" / "drillyard"
# These packages either do not deal with named clusters or get the name directly from the user.
EXEMPT_PACKAGES = ("emulator", "wire", "api", "cli", "integrations", "output", "web")
ADVISED = re.compile(r"`drillyard (\w+(?: \w+)?)([^`]*)`")
READ_ONLY_COMMANDS = {"verify", "status", "list", "logs", "diagnose", "fault list", "render", "drill", "connect"}
# Message fragments that may mention a command without `--name`, each with the reason.
ALLOWED = {
    "create one with `drillyard up`": "no cluster exists yet",
    "was stopped with `drillyard": "reports a past action",
    "was killed with `drillyard": "reports a past action",
    "a cluster started with `drillyard up`": "describes a kind of cluster",
    "Running `drillyard resume` or": "describes a fault on any cluster",
    "since `drillyard watch` started": "describes a metric",
}


def named_commands() -> set[str]:
    """Return the commands that take `--name` and modify a cluster."""
    context = click.Context(main.app)
    found = {name: main.app.get_command(context, name) for name in main.app.list_commands(context)}
    pairs = list(found.items())
    for name, group in found.items():
        if isinstance(group, click.Group):
            pairs += [(f"{name} {each}", command) for each, command in group.commands.items()]
    named = {name for name, one in pairs if one is not None and any("--name" in each.opts for each in one.params)}
    return named - READ_ONLY_COMMANDS


def texts(tree: ast.Module) -> Iterator[tuple[int, str]]:
    """Yield the line and text of every string literal except docstrings, with f-string fields kept as source."""
    inside = {id(part) for node in ast.walk(tree) if isinstance(node, ast.JoinedStr) for part in ast.walk(node)}
    for node in ast.walk(tree):
        if isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant):
            inside.add(id(node.value))
    for node in ast.walk(tree):
        if isinstance(node, ast.JoinedStr):
            parts = [one.value if isinstance(one, ast.Constant) else f"{{{ast.unparse(one)}}}" for one in node.values]
            yield node.lineno, "".join(map(str, parts))
        elif isinstance(node, ast.Constant) and isinstance(node.value, str) and id(node) not in inside:
            yield node.lineno, node.value


@pytest.mark.parametrize("path", sorted(SOURCE.rglob("*.py")), ids=lambda path: str(path.relative_to(SOURCE)))
def test_suggested_commands_include_cluster_name(path: Path) -> None:
    if path.relative_to(SOURCE).parts[0] in EXEMPT_PACKAGES:
        return
    named = named_commands()
    wrong = []
    for line, text in texts(ast.parse(path.read_text())):
        for command in ADVISED.finditer(text):
            words = {command[1], command[1].split()[0]}
            needs_name = words.isdisjoint(READ_ONLY_COMMANDS) and not words.isdisjoint(named)
            has_name = "--name" in command[2] or "option" in command[2]
            if needs_name and not has_name and not any(each in text for each in ALLOWED):
                wrong.append(f"line {line}: {command[0]}")
    assert not wrong, wrong
