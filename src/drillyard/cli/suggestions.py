"""Suggests the command line that a user meant by an unknown command. Imported only after such a mistake."""

from __future__ import annotations

import shlex
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence

import click

from drillyard.inputs.records import closest_names

Words = tuple[str, ...]


def suggest_command(context: click.Context, words: Sequence[str]) -> str:
    """Return a suggestion for `words`, whose first is not a command of the context's group, or "" if there is none."""
    unknown, *rest = words
    if unknown == "help":
        meant = [(*rest, "--help")]
    else:
        meant = [(*start, *rest) for start in _closest_commands(context, unknown)]
    lines = [f"`{context.command_path} {shlex.join(one)}`" for one in meant]
    return f"did you mean {' or '.join(lines)}?" if lines else ""


def _closest_commands(context: click.Context, unknown: str) -> list[Words]:
    """Return the words that could replace `unknown`. Of equally similar names, the group's own commands win."""
    group = context.command
    assert isinstance(group, click.Group)
    if group.name in ("drill", "campaign") and unknown.endswith(".toml"):
        return [("run", unknown)]
    by_last_word: dict[str, list[Words]] = defaultdict(list)
    for words in _command_lines(context, group):
        by_last_word[words[-1]].append(words)
    found = [words for name in closest_names(unknown.lower(), by_last_word) for words in by_last_word[name]]
    return [words for words in found if len(words) == min(map(len, found))]


def _command_lines(context: click.Context, group: click.Group) -> Iterator[Words]:
    """Yield every command below `group`, and every name that one of them takes, as in `add latency`."""
    for name in group.list_commands(context):
        yield (name,)
        command = group.get_command(context, name)
        if isinstance(command, click.Group):
            yield from ((name, *words) for words in _command_lines(context, command))
        else:
            yield from ((name, argument) for argument in _first_arguments(group.name, name))


def _first_arguments(group: str | None, command: str) -> Iterable[str]:
    match group, command:
        case "drillyard", "act":
            from drillyard.actions.table import actions

            return actions()
        case "drill", "run":
            from drillyard.drills import catalogue

            return (*catalogue.names(), *catalogue.GENERATED_DRILLS)
        case "fault", "add":
            from drillyard.faults.kinds import KINDS

            return KINDS
    return ()
