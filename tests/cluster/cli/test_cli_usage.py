"""CLI tests that need no cluster: help, invalid input, and text and JSON output."""

from __future__ import annotations

import ast
import os
import re
import subprocess
import sys
from dataclasses import fields
from pathlib import Path

import click
import pytest

from drillyard import api
from drillyard.api.options import ClusterKwargs
from drillyard.cli import exit_codes, main
from drillyard.cli.commands import keys
from drillyard.health.report import MemberRow, ReportOutcome
from drillyard.inputs.cluster_options import WANTED
from drillyard.output.console import has_stdout_reader, show_members
from tests.support.schema_check import SCHEMA, problems
from tests.support.shell import Shell

SOURCE = Path(exit_codes.__file__).parent
DOCS = Path(__file__).parents[3] / "docs"
COMMANDS: tuple[str, ...] = ("up", "verify", "prove", "status", "list", "logs", "connect", "down", "version")
COMMANDS += ("adopt", "diagnose", "start", "stop", "restart", "kill", "pause", "resume", "reset", "conformance", "sim")
COMMANDS += ("get", "put", "scan")

BAD_INPUT = [
    ("no such command", ["fly"], "No such command 'fly'"),
    ("no such option", ["up", "--fast"], "--fast"),
    ("count is not a number", ["up", "--pd", "many"], "--pd"),
    ("no PD", ["up", "--pd", "0"], "0 PD members"),
    ("no TiKV", ["up", "--tikv", "0"], "0 TiKV members"),
    ("too many stores", ["up", "--tikv", "900"], "900 TiKV members"),
    ("unknown profile", ["up", "--profile", "fast"], "unknown profile 'fast'"),
    ("no topology file", ["up", "--topology", "/nowhere.toml"], "/nowhere.toml cannot be read"),
    (
        "topology file with counts",
        ["up", "--topology", "x.toml", "--pd", "3"],
        "a topology cannot be combined with member counts or a profile",
    ),
    ("port zero", ["up", "--port", "0"], "port 0 is out of range"),
    ("zero timeout", ["up", "--timeout", "0"], "must be greater than 0, got 0"),
    ("invalid cluster name", ["up", "--name", "Not a name"], "'Not a name' is not a valid cluster name"),
    ("no cluster to verify", ["verify"], "there is no cluster 'default'"),
    ("no cluster to diagnose", ["diagnose"], "there is no cluster 'default'"),
    ("no cluster to stop", ["down"], "there is no cluster 'default'"),
    ("kill without a cluster", ["kill", "tikv0"], "there is no cluster 'default'"),
    ("reset without --delete-data", ["reset"], "a reset deletes every key in cluster 'default'"),
    ("no cluster to reset", ["reset", "--delete-data"], "there is no cluster 'default'"),
    ("missing member", ["kill"], "MEMBER"),
    ("--all with --name", ["down", "--all", "--name", "a"], "--all"),
    ("invalid duration", ["logs", "--since", "10x"], "write it as 90, 200ms or 1m30s"),
    ("several to measure", ["kill", "tikv0", "tikv1", "--measure"], "one member at a time"),
    ("several to replace", ["replace", "tikv0", "tikv1"], "one member at a time"),
    ("--watch without --measure", ["kill", "tikv0", "--watch", "3"], "--watch"),
    ("zero measurement timeout", ["pause", "tikv0", "--measure", "--timeout", "0"], "--timeout must be above 0"),
    ("no cluster to measure", ["stop", "tikv0", "--measure"], "there is no cluster 'default'"),
    ("no seed to simulate", ["sim"], "missing or conflicting seed options"),
    ("invalid seed range", ["sim", "--seeds", "9..2"], "9..2 is not a valid seed range"),
    ("invalid hex key", ["get", "--hex", "k1"], "'k1' is not a hexadecimal string"),
    ("no cluster to read", ["get", "k1"], "there is no cluster 'default'"),
    ("reversed key range", ["scan", "b", "a"], "the end key must be greater than the start key"),
    ("negative line count", ["logs", "--lines", "-1"], "--lines"),
]


@pytest.mark.parametrize(("words", "told"), [case[1:] for case in BAD_INPUT], ids=[case[0] for case in BAD_INPUT])
def test_bad_input_exits_with_code_2_and_a_fix(drillyard: Shell, words: list[str], told: str) -> None:
    document = drillyard(*words, "--json").document
    assert document["exit_code"] == exit_codes.BAD_INPUT
    assert document["error"]["kind"] == "bad-input"
    assert told in document["error"]["text"]
    assert document["error"]["mend"]


@pytest.mark.parametrize("words", [["--wait", "3"], ["--wait=3"]], ids=" ".join)
def test_wait_with_a_value_suggests_the_timeout_option(drillyard: Shell, words: list[str]) -> None:
    assert "fix: set the time limit with --timeout DURATION; see " in drillyard("verify", *words).err
    assert "--timeout DURATION" in drillyard("verify", *words, "--json").document["error"]["mend"]


@pytest.mark.parametrize("case", [BAD_INPUT[0], BAD_INPUT[3], BAD_INPUT[11]], ids=lambda case: str(case[0]))
def test_text_errors_go_to_stderr(drillyard: Shell, case: tuple[str, list[str], str]) -> None:
    ran = drillyard(*case[1])
    assert (ran.code, ran.out) == (exit_codes.BAD_INPUT, "")
    assert ran.err.startswith("error: ")
    assert case[2] in ran.err
    assert "  fix: " in ran.err


def test_the_version_is_an_option_and_a_command(drillyard: Shell) -> None:
    assert drillyard("--version").out == drillyard("version").out


def test_a_shell_completes_commands(drillyard: Shell) -> None:
    """Request a completion in the same way as the documented bash completion hook does."""
    completing = {"_DRILLYARD_COMPLETE": "bash_complete", "COMP_WORDS": "drillyard ki", "COMP_CWORD": "1"}
    program = Path(sys.executable).with_name("drillyard")
    done = subprocess.run([program], env=drillyard.env | completing, capture_output=True, text=True)
    assert done.stdout == "plain,kill\n"


def test_an_option_needs_its_value(drillyard: Shell) -> None:
    ran = drillyard("up", "--topology")
    assert ran.code == exit_codes.BAD_INPUT
    assert "'--topology' requires an argument" in ran.err


def test_missing_executable_is_a_startup_error(drillyard: Shell) -> None:
    ran = drillyard("up", "--pd-binary", "/nowhere/pd-server", "--json")
    assert ran.code == exit_codes.COULD_NOT_START
    assert ran.document["error"]["kind"] == "could-not-start"
    assert "/nowhere/pd-server does not exist" in ran.document["error"]["text"]


def test_unwritable_home_is_a_startup_error(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("no directory")
    ran = Shell(tmp_path / "file" / "home")("up", "--json")
    assert ran.code == exit_codes.COULD_NOT_START
    assert "DRILLYARD_HOME" in ran.document["error"]["mend"]


def test_help_names_every_command_and_the_exit_codes(drillyard: Shell) -> None:
    ran = drillyard("--help")
    assert ran.code == 0
    for command in COMMANDS:
        assert re.search(rf"^  {command} ", ran.out, re.MULTILINE), command
    assert "130  interrupted" in ran.out
    assert drillyard().out == ran.out


@pytest.mark.parametrize("command", COMMANDS)
def test_every_command_has_its_help_and_json(command: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert main.app([command, "--help"], prog_name="drillyard", standalone_mode=False) == 0
    assert "--json" in capsys.readouterr().out


def test_cli_modules_import_only_lightweight_modules() -> None:
    """To keep startup fast, CLI modules import only a few lightweight Drillyard modules at the top level."""
    tables = {
        "drillyard",
        "drillyard.cli.commands",
        "drillyard.cli.commands.common",
        "drillyard.cli.help_pages",
        "drillyard.cli.help_topics",
        "drillyard.inputs.cluster_options",
        "drillyard.model.plurals",
    }
    tables.add("drillyard.cli.commands.drill_authoring")  # sub-commands of `drill`; the loop checks it, too
    for path in (SOURCE / "main.py", *(SOURCE / "commands").glob("*.py")):
        imported = {
            name
            for node in ast.parse(path.read_text()).body
            if isinstance(node, ast.Import | ast.ImportFrom)
            for name in ([node.module] if isinstance(node, ast.ImportFrom) else [alias.name for alias in node.names])
        }
        ours = {name for name in imported if name and name.startswith("drillyard")}
        assert ours <= tables | {"drillyard.actions.table", "drillyard.actions.parameters"}, path


def test_help_loads_no_heavy_library() -> None:
    """`--help` loads the action table, so action modules must import their heavy dependencies lazily."""
    code = (
        "import sys; from drillyard.cli import main; main.app(['--help'], standalone_mode=False); print(*sys.modules)"
    )
    loaded = set(subprocess.check_output([sys.executable, "-c", code], text=True).splitlines()[-1].split())
    assert "drillyard.actions.members" in loaded
    assert not loaded & {"asyncio", "msgspec", "psutil", "google.protobuf", "drillyard.access", "drillyard.health"}


def test_help_fits_80_columns_without_truncation(capsys: pytest.CaptureFixture[str]) -> None:
    context = click.Context(main.app)
    for words in ([], *([name] for name in main.app.list_commands(context))):
        main.app([*words, "--help"], prog_name="drillyard", standalone_mode=False)
        for line in capsys.readouterr().out.splitlines():
            assert len(line) <= 80, line
            assert not line.endswith("...") or line.startswith("Usage:"), line


def test_option_table_matches_the_api_options() -> None:
    names = [one.name for one in WANTED]
    assert set(names) == {field.name for field in fields(api.ClusterOptions)}
    assert set(names) == set(ClusterKwargs.__annotations__)


def test_list_is_empty_without_clusters(drillyard: Shell) -> None:
    assert drillyard("list").out == ""
    assert drillyard("list", "--json").document["deployments"] == []


def test_suggested_commands_use_the_invoked_program_name(drillyard: Shell) -> None:
    drillyard.env["DRILLYARD_CALLED_AS"] = "./yard"
    assert "see ./yard --help" in drillyard("fly").err
    assert "see ./yard up --help" in drillyard("up", "--fast").err
    assert "Usage: ./yard up" in drillyard("up", "--help").out
    assert drillyard("fly", "--json").document["command"] == "drillyard"
    damaged = drillyard.home / "deployments" / "broken"
    damaged.mkdir(parents=True)
    (damaged / "plan.json").write_text("{")
    assert "remove it with `./yard down --delete-data --name broken`" in drillyard("list").out
    assert "(`./yard down --delete-data --name broken`)" in drillyard("status", "--name", "broken").err


def test_only_a_pipe_can_lose_its_reader(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    ours, theirs = os.pipe()
    with os.fdopen(theirs, "w") as pipe, (tmp_path / "file").open("w") as file:
        for stdout in (None, file, pipe):
            monkeypatch.setattr(sys, "stdout", stdout)
            assert has_stdout_reader(), stdout
        os.close(ours)
        assert not has_stdout_reader()


def test_member_table_aligns_running_and_exited_members(capsys: pytest.CaptureFixture[str]) -> None:
    ended = MemberRow("pd0", "pd", "real", "exited", None, 1, "", False, {"client": "h:1"}, Path("x"))
    runs = MemberRow("tikv0", "tikv", "emulated", "running", 7, None, "", None, {"client": "h:2"}, Path("x"))
    show_members([ended, runs])
    first, second = capsys.readouterr().out.splitlines()
    assert first.index("h:1") == second.index("h:2")
    assert "exited (exit code 1, unexpected)" in first


@pytest.mark.parametrize(
    ("data", "text"),
    [
        (b"plain \\x00 text", r"plain \x00 text"),
        ("größer".encode(), "größer"),
        (b"\x1b[2J\\", r"\x1b[2J\\"),
        (b"\xff\n", r"\xff\x0a"),
        ("\u202e".encode(), r"\xe2\x80\xae"),
    ],
)
def test_control_characters_are_escaped(data: bytes, text: str) -> None:
    assert keys.format_bytes(data, is_hex=False) == text
    assert keys.parse_bytes(keys.format_bytes(data, is_hex=True), is_hex=True) == data


def test_version(drillyard: Shell) -> None:
    assert drillyard("version").out.startswith("drillyard ")
    assert drillyard("version", "--json").document["version"]


def test_every_exit_code_is_documented_once_and_distinct() -> None:
    codes = {name: value for name, value in vars(exit_codes).items() if isinstance(value, int)}
    assert len(set(codes.values())) == len(codes)
    documented = re.findall(r"^\| (\d+) \|", (DOCS / "reference/command-line.md").read_text(), re.MULTILINE)
    assert sorted(map(int, documented)) == sorted(codes.values())
    assert set(exit_codes.BY_OUTCOME) == set(ReportOutcome)


def test_every_part_of_the_schema_is_documented() -> None:
    text = (DOCS / "reference/command-line.md").read_text()
    for part in SCHEMA["properties"]:
        assert f"`{part}`" in text, part


def test_schema_checker_detects_invalid_documents() -> None:
    good = {"format": 1, "command": "version", "ok": True, "exit_code": 0, "version": "1"}
    assert problems(good) == []
    assert problems({**good, "format": 2}) == ["$.format: 2 is not 1"]
    assert problems({**good, "ok": 1}) == ["$.ok: 1 is no boolean"]
    assert problems({**good, "extra": 1}) == ["$: extra is unknown"]
    assert problems({"format": 1}) == [f"$: {name} is missing" for name in ("command", "ok", "exit_code")]
    assert problems({**good, "lines": [{"member": "pd0"}]}) == ["$.lines[0]: text is missing"]
