"""The help is complete and readable, and its examples are valid."""

from __future__ import annotations

import re
import shlex

import click
import pytest
from click.testing import CliRunner

from drillyard.cli import exit_codes, main
from drillyard.cli.commands import COMMAND_GROUPS


def walk_commands(command, path=""):
    yield path, command
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in command.list_commands(context):
            yield from walk_commands(command.get_command(context, name), f"{path} {name}".strip())


COMMANDS = dict(walk_commands(main.app))


def read_help(path, program="drillyard"):
    """Return the help as it appears on an 80-column terminal."""
    result = CliRunner().invoke(main.app, [*path.split(), "--help"], prog_name=program, terminal_width=78)
    assert result.exit_code == 0, result.output
    assert max(map(len, result.output.splitlines())) <= 80, result.output
    return result.output


def parse_example(example):
    """Return the parameters of an example command line, without running it."""
    command, arguments = main.app, shlex.split(example.partition(" > ")[0])
    while isinstance(command, click.Group):
        command = command.get_command(click.Context(command), arguments.pop(0))
    return command.make_context(command.name, arguments).params


def test_commands_are_grouped_and_have_one_line_summaries():
    text = read_help("")
    assert "drills" in text.split("\n\n")[1]
    for heading, names in COMMAND_GROUPS.items():
        lines = text.partition(f"\n{heading}:\n")[2].partition("\n\n")[0].splitlines()
        assert [line.split()[0] for line in lines] == list(names)
        assert all(re.search(r"[^.]\.$", line) for line in lines), lines


def test_help_lists_every_exit_code():
    listed = re.findall(r"^  (\d+) ", read_help(""), re.MULTILINE)
    assert list(map(int, listed)) == [code for code in vars(exit_codes).values() if isinstance(code, int)]


@pytest.mark.parametrize("path", COMMANDS)
def test_every_command_has_examples_that_parse(path):
    assert COMMANDS[path].examples
    for example in COMMANDS[path].examples:
        assert example.startswith(path)
        assert f"\n  drillyard {example}\n" in read_help(path)
        parse_example(example)


@pytest.mark.parametrize("path", COMMANDS)
def test_every_command_and_option_has_help(path):
    command = COMMANDS[path]
    assert command.help
    assert all(option.help for option in command.params if isinstance(option, click.Option))
    assert "docs/" not in read_help(path)


def test_examples_use_the_name_that_the_user_typed():
    assert "\n  ./yard fault list\n" in read_help("fault list", program="./yard")
