"""Generates docs/reference/commands.md, the command reference, from the Click definitions."""

from __future__ import annotations

from collections.abc import Iterator

import click

from drillyard.cli.help_pages import DocumentedCommand, HelpSection
from drillyard.cli.main import EXIT_CODES, app

INTRODUCTION = """\
# Commands

Run `./yard COMMAND` in a checkout, or `drillyard COMMAND` after installing the package. Results go to stdout, and
errors go to stderr with a suggested fix. With `--json`, a command prints one JSON document, as described in
[JSON and exit codes](command-line.md). Commands act on the cluster named `default` unless you pass `--name`.
"""


def text() -> str:
    commands = dict(walk())
    index = [f"| [`{path}`](#{anchor(path)}) | {first_line(command)} |" for path, command in commands.items()]
    parts = [
        INTRODUCTION,
        "\n".join(["| command | description |", "| --- | --- |", *index, ""]),
        *_format_help_section(HelpSection("Exit codes", rows=EXIT_CODES)),
    ]
    return "\n".join([*parts, *(_section(path, command) for path, command in commands.items())])


def walk() -> Iterator[tuple[str, click.Command]]:
    """Yield the full name and definition of every command that is not a group, in help order."""
    yield from _below("", app)


def _below(path: str, command: click.Command) -> Iterator[tuple[str, click.Command]]:
    if not isinstance(command, click.Group):
        yield path, command
        return
    context = click.Context(command)
    for name in command.list_commands(context):
        one = command.get_command(context, name)
        if one is not None and not one.hidden:
            yield from _below(f"{path} {name}".strip(), one)


def anchor(path: str) -> str:
    return path.replace(" ", "-")


def first_line(command: click.Command) -> str:
    return _flat((command.help or "").split("\n\n")[0])


def _section(path: str, command: click.Command) -> str:
    arguments = [one for one in command.params if isinstance(one, click.Argument)]
    options = [one for one in command.params if isinstance(one, click.Option) and not one.hidden]
    usage = " ".join(["drillyard", path, *(["[OPTIONS]"] if options else []), *map(_usage, arguments)])
    rows = [(_option(one), _flat(one.help or ""), _default(one)) for one in options]
    told = [_flat(paragraph) for paragraph in (command.help or "").split("\n\n")]
    lines = [f"## {path}", "", *"\n\n".join(told).splitlines(), "", "```text", usage, "```", ""]
    if rows:
        lines += ["| option | description | default |", "| --- | --- | --- |"]
        lines += [f"| {name} | {_cell(about)} | {default} |" for name, about, default in rows]
        lines.append("")
    if isinstance(command, DocumentedCommand):
        for section in (*command.sections(), HelpSection("Examples", code=command.format_examples("drillyard"))):
            lines += _format_help_section(section)
    return "\n".join(lines)


def _format_help_section(section: HelpSection) -> list[str]:
    lines = [f"**{section.title}.** {section.text}".rstrip(), ""]
    if section.rows:
        lines += [*(f"- `{name}`: {about}" for name, about in section.rows.items()), ""]
    if section.code:
        lines += ["```text", *section.code.splitlines(), "```", ""]
    return lines


def _usage(argument: click.Argument) -> str:
    return argument.metavar or str(argument.name).upper()


def _option(option: click.Option) -> str:
    names = ", ".join(f"`{name}`" for name in (*option.opts, *option.secondary_opts))
    if option.is_flag:
        return names
    return f"{names} {option.metavar or 'VALUE'}"


def _default(option: click.Option) -> str:
    value = option.default  # None or a Click sentinel if the option has no default
    if option.is_flag or not isinstance(value, str | int | float):
        return ""
    return f"`{value:g}`" if isinstance(value, float) else f"`{value}`"


def _cell(words: str) -> str:
    return words.replace("|", "\\|")


def _flat(words: str) -> str:
    return " ".join(words.split())
