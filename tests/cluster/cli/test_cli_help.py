"""The help is complete and readable, and its examples are valid."""

from __future__ import annotations

import re
import shlex
import tomllib

import click
import pytest
from click.testing import CliRunner

from drillyard.actions.table import actions
from drillyard.campaigns import plan
from drillyard.cli import exit_codes, help_topics, main
from drillyard.cli.commands import COMMAND_GROUPS, faults
from drillyard.cli.commands.common import parse_name_value
from drillyard.drills import catalogue
from drillyard.faults.fault import resolve_fault_options
from drillyard.faults.kinds import KINDS
from drillyard.inputs.topology_file import parse_topology
from drillyard.load import properties
from drillyard.operators import registry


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
    return command.make_context(command.name, arguments, **main.app.context_settings).params


def test_commands_are_grouped_and_have_one_line_summaries():
    text = read_help("")
    assert "drills" in text.split("\n\n")[1]
    for heading, names in COMMAND_GROUPS.items():
        lines = text.partition(f"\n{heading}:\n")[2].partition("\n\n")[0].splitlines()
        assert [line.split()[0] for line in lines] == list(names)
        assert all(re.search(r"[^.]\.$", line) for line in lines), lines


@pytest.mark.parametrize("name", ["sim", "conformance"])
def test_self_tests_exist_but_are_only_mentioned_in_the_help(name):
    listing, _, footnote = read_help("").partition("\nFor contributors:\n")
    assert f"\n  {name} " not in listing
    assert f" {name} " in footnote
    assert name in COMMANDS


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


def contains(text, fragment):
    """True if `fragment` occurs in `text`, regardless of line wrapping."""
    return "".join(fragment.split()) in "".join(text.split())


@pytest.mark.parametrize("kind", KINDS.values(), ids=KINDS)
def test_every_fault_kind_is_listed_and_has_its_own_help(kind):
    assert contains(read_help("fault add"), f"{kind.name} {kind.about}")
    text = read_help(f"fault add {kind.name}")
    for fragment in (kind.about, kind.target, "--for DURATION", "--force"):
        assert contains(text, fragment)
    for option in kind.options:
        assert f"--{option.name.replace('_', '-')} " in text
        assert contains(text, option.about)


@pytest.mark.parametrize("action", actions().values(), ids=actions())
def test_every_action_has_its_own_help(action):
    text = read_help(f"act {action.name}")
    assert contains(text, action.help)
    for parameter in action.parameters:
        assert f"\n  {parameter.name}=" in text
        assert contains(text, parameter.about)


@pytest.mark.parametrize("arguments", ["--name kill latency", "latency tikv1 --delay-ms 5", "-h latency"])
def test_other_arguments_do_not_change_the_help_topic(arguments):
    assert read_help(f"fault add {arguments}") == read_help("fault add latency")


@pytest.mark.parametrize(("path", "valid_name"), [("fault add", "latency"), ("act", "stores")])
def test_help_for_an_unknown_name_lists_the_valid_names(path, valid_name):
    result = CliRunner().invoke(main.app, f"{path} nonsense --help")
    assert result.exit_code == exit_codes.BAD_INPUT
    assert valid_name in result.output


def test_fault_and_action_examples_use_real_parameters():
    for given in map(parse_example, COMMANDS["fault add"].examples):
        resolve_fault_options(KINDS[given["kind"]], faults._parse_fault_options(given["options"]))
    for given in map(parse_example, COMMANDS["act"].examples):
        actions()[given["action"]].validate_arguments(dict(map(parse_name_value, given["arguments"])))


def test_drill_run_explains_every_operator():
    assert set(help_topics.OPERATORS.rows) == set(registry.OPERATOR_DESCRIPTIONS)
    text = read_help("drill run")
    for name in (*registry.OPERATOR_DESCRIPTIONS, "DRILLYARD_SESSION"):
        assert f"\n  {name} " in text


def test_the_sample_topology_is_valid():
    sample = help_topics.TOPOLOGY_FILE.code
    assert contains(read_help("up"), sample)
    assert len(parse_topology(sample).members) == 5


def test_the_sample_property_file_is_valid():
    sample = help_topics.PROPERTY_FILE.code
    assert contains(read_help("load"), sample)
    _, ignored = properties.validate_properties(properties.parse(sample))
    assert not ignored


def test_the_sample_campaign_is_valid(tmp_path):
    sample = help_topics.CAMPAIGN_FILE.code
    assert contains(read_help("campaign run"), sample)
    (tmp_path / "agent.py").touch()
    (tmp_path / "campaign.toml").write_text(sample)
    assert {key.operator for key in plan.read_campaign_file(tmp_path / "campaign.toml").trial_keys(1, 1)} == {
        "rules",
        "my-agent",
    }


def test_drill_new_explains_every_key_in_the_template():
    text = read_help("drill new")
    for key in tomllib.loads(catalogue.read_source(str(catalogue.TEMPLATE))).keys() - {"format"}:
        assert re.search(rf"^  \[*{key}\]*  ", text, re.MULTILINE), key
