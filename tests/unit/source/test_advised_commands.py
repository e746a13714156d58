"""A command that an error advises names the deployment that the error is about: without the name it would be done to
another one, and could cost its data."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from pathlib import Path

import click
import pytest

from drillyard.cli import main

SOURCE = Path(__file__).parents[3] / "src" / "drillyard"
# These packages know no cluster, or are given its name by the user.
ELSEWHERE = ("emulator", "wire", "api", "cli", "integrations", "output", "web")
ADVISED = re.compile(r"`drillyard (\w+(?: \w+)?)([^`]*)`")
LOOKING = {"verify", "status", "list", "logs", "diagnose", "fault list", "render", "drill", "connect"}
ALLOWED = {
    "`drillyard up` makes one": "there is no deployment at all",
    "with `drillyard": "tells what was done",
    "`drillyard resume`, or": "describes a fault of any deployment",
}


def named_commands() -> set[str]:
    """Those that change a deployment."""
    context = click.Context(main.app)
    found = {name: main.app.get_command(context, name) for name in main.app.list_commands(context)}
    pairs = list(found.items())
    for name, group in found.items():
        if isinstance(group, click.Group):
            pairs += [(f"{name} {each}", command) for each, command in group.commands.items()]
    named = {name for name, one in pairs if one is not None and any("--name" in each.opts for each in one.params)}
    return named - LOOKING


def texts(tree: ast.Module) -> Iterator[tuple[int, str]]:
    """Every text of the program, with what is put into it as source; docstrings are no text of its output."""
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
def test_an_advised_command_names_its_deployment(path: Path) -> None:
    if path.relative_to(SOURCE).parts[0] in ELSEWHERE:
        return
    named = named_commands()
    wrong = []
    for line, text in texts(ast.parse(path.read_text())):
        for command in ADVISED.finditer(text):
            words = {command[1], command[1].split()[0]}
            is_named = words.isdisjoint(LOOKING) and not words.isdisjoint(named)
            is_told = "--name" in command[2] or "option" in command[2]
            if is_named and not is_told and not any(each in text for each in ALLOWED):
                wrong.append(f"line {line}: {command[0]}")
    assert not wrong, wrong
