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
[JSON output](command-line.md#json-output). Commands act on the cluster named `default` unless you pass `--name`.
"""
NOT_RUN = "<!-- not run: help examples assume existing clusters and files -->"


def text() -> str:
    commands = dict(walk())
    index = [f"| [`{path}`](#{anchor(path)}) | {first_line(command)} |" for path, command in commands.items()]
    parts = [
        INTRODUCTION,
        "\n".join(["| command | description |", "| --- | --- |", *index, ""]),
        *_format_help_section(HelpSection("Exit codes", rows=EXIT_CODES)),
    ]
    return "\n".join([*parts, *(_format_section(path, command) for path, command in commands.items())])


def walk() -> Iterator[tuple[str, click.Command]]:
    """Yield the full name and definition of every command that is not a group, in help order."""
    yield from _walk_command("", app)


def _walk_command(path: str, command: click.Command) -> Iterator[tuple[str, click.Command]]:
    if not isinstance(command, click.Group):
        yield path, command
        return
    context = click.Context(command)
    for name in command.list_commands(context):
        one = command.get_command(context, name)
        if one is not None and not one.hidden:
            yield from _walk_command(f"{path} {name}".strip(), one)


def anchor(path: str) -> str:
    return path.replace(" ", "-")


def first_line(command: click.Command) -> str:
    return _join_lines((command.help or "").split("\n\n")[0])


def _format_section(path: str, command: click.Command) -> str:
    arguments = [param for param in command.params if isinstance(param, click.Argument)]
    options = [param for param in command.params if isinstance(param, click.Option) and not param.hidden]
    usage = " ".join(["drillyard", path, *(["[OPTIONS]"] if options else []), *map(_format_usage, arguments)])
    rows = [(_format_option(option), _join_lines(option.help or ""), _format_default(option)) for option in options]
    paragraphs = [_join_lines(paragraph) for paragraph in (command.help or "").split("\n\n")]
    lines = [f"## {path}", "", *"\n\n".join(paragraphs).splitlines(), "", f"Usage: `{usage}`", ""]
    if rows:
        lines += ["| option | description | default |", "| --- | --- | --- |"]
        lines += [f"| {name} | {_escape_cell(about)} | {default} |" for name, about, default in rows]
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
        opening = [NOT_RUN, "```sh"] if section.title == "Examples" else ["```text"]
        lines += [*opening, *section.code.splitlines(), "```", ""]
    return lines


def _format_usage(argument: click.Argument) -> str:
    return argument.metavar or str(argument.name).upper()


def _format_option(option: click.Option) -> str:
    names = ", ".join(f"`{name}`" for name in (*option.opts, *option.secondary_opts))
    if option.is_flag:
        return names
    return f"{names} {option.metavar or 'VALUE'}"


def _format_default(option: click.Option) -> str:
    value = option.default  # None or a Click sentinel if the option has no default
    if option.is_flag or not isinstance(value, str | int | float):
        return ""
    return f"`{value:g}`" if isinstance(value, float) else f"`{value}`"


def _escape_cell(words: str) -> str:
    return words.replace("|", "\\|")


def _join_lines(words: str) -> str:
    return " ".join(words.split())
