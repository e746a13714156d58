"""Table-driven tests for every entry point that accepts input. Add a row for each new file, option or server."""

import asyncio
import inspect
import json
import math
import sqlite3
import sys
from contextlib import asynccontextmanager, closing
from dataclasses import fields
from pathlib import Path
from typing import Any, NamedTuple

import click
import httpx
import pytest

from drillyard.actions.audit import make_ledger_recorder
from drillyard.actions.executor import ActionExecutor
from drillyard.actions.pd import _to_pd_value
from drillyard.actions.table import actions
from drillyard.api import Cluster, ClusterOptions, SyncCluster, Yard
from drillyard.campaigns import plan as campaign
from drillyard.cli import main
from drillyard.cli.commands.common import QuantityParamType
from drillyard.cli.commands.loads import _build_load_plan
from drillyard.drills import catalogue
from drillyard.drills.trial import tape_file
from drillyard.emulator.host import flags
from drillyard.emulator.host.config_files import load_config
from drillyard.emulator.pd.routes.go_errors import InvalidJson, parse_json
from drillyard.emulator.tikv import online_config
from drillyard.errors import Misuse, PlanUnreadable
from drillyard.faults import ledger
from drillyard.faults.fault import resolve_fault_options
from drillyard.faults.kinds import KINDS
from drillyard.inputs import limits
from drillyard.inputs.quantities import has_unit
from drillyard.load import LoadPlan
from drillyard.model.topology import Topology, TopologyError
from drillyard.operators.session import OperatorSession
from drillyard.operators.transports import http_api, mcp
from drillyard.runtimes import journal
from drillyard.runtimes.plan_files import decode_topology, encode_topology, read_plan
from drillyard.system import asgi_server
from drillyard.web.server import ClusterControls, DashboardBackend, create_app
from tests.support.fake_cluster import troubled
from tests.support.trial_tapes import tape

DEEP = "[" * 5000 + "]" * 5000
BAD_INPUT = (Misuse, TopologyError)  # exit code 2

# ---- files ----


class File(NamedTuple):
    read: Any
    text: str
    number: str  # a number in the text
    most_bytes: int = limits.MAX_FILE_BYTES
    refusal: Any = BAD_INPUT


FILES = {
    "topology": File(
        lambda path: ClusterOptions(topology=path).request("a").topology, "tikv = 1\n[pd-config]\nlease = 7\n", "7"
    ),
    "drill": File(lambda path: catalogue.load(str(path), 1), catalogue.read_source("store-full"), "16"),
    "drill of format 2": File(lambda path: catalogue.load(str(path), 1), catalogue.TEMPLATE.read_text(), "25"),
    "campaign": File(campaign.read_campaign_file, 'drills = ["store-lost"]\noperators = ["none"]\ntrials = 3\n', "3"),
    "workload": File(lambda path: _build_load_plan(str(path), (), (), {}).core(), "recordcount=7\ntarget=20\n", "20"),
    "configuration": File(
        lambda path: load_config(path, [flags.ConfigKey("lease", 3, flags.parse_int)]),
        "lease = 7\n",
        "7",
        refusal=flags.BadFlag,
    ),
    "tape": File(tape_file.read, "".join(f"{one.line()}\n" for one in tape()), "0.0", limits.MAX_RECORDING_BYTES),
    "plan": File(
        lambda path: read_plan(path, 1, decode_topology),
        json.dumps({"format": 1, **encode_topology(Topology.of().with_pd_ports(4000))}, indent=1),
        "4000",
        limits.MAX_RECORDING_BYTES,
    ),
}
SAVED = {
    "with a byte-order mark": lambda text: text.encode("utf-8-sig"),
    "with Windows line ends": lambda text: text.replace("\n", "\r\n").encode("utf-8-sig"),
    "without a last line end": lambda text: text.rstrip().encode(),
    "as UTF-16": lambda text: text.encode("utf-16"),
}
BROKEN = {
    "1e400": lambda file: file.text.replace(file.number, "1e400", 1).encode(),
    "thousands of digits": lambda file: file.text.replace(file.number, "9" * 5000, 1).encode(),
    "deep": lambda file: file.text.replace(file.number, DEEP, 1).encode(),
    "binary": lambda file: bytes(range(256)),
    "a log": lambda file: b"".join(b"line%d of a log\n" % number for number in range(20_000)),
}


@pytest.mark.parametrize(
    ("name", "how"),  # the real servers cannot read UTF-16
    [(name, how) for name in FILES for how in SAVED if (name, how) != ("configuration", "as UTF-16")],
)
def test_encoding_and_line_endings_do_not_matter(name, how, tmp_path):
    file, path = FILES[name], tmp_path / "file"
    path.write_text(file.text, "utf-8")
    plain = file.read(path)
    path.write_bytes(SAVED[how](file.text))
    assert plain
    assert file.read(path) == plain


@pytest.mark.parametrize("how", BROKEN)
@pytest.mark.parametrize("name", FILES)
def test_broken_file_gives_short_error(name, how, tmp_path):
    (tmp_path / "file").write_bytes(BROKEN[how](FILES[name]))
    with pytest.raises(FILES[name].refusal) as refused:
        FILES[name].read(tmp_path / "file")
    assert len(str(refused.value)) < 1000


@pytest.mark.parametrize("name", FILES)
def test_a_file_beyond_its_limit_and_a_directory_are_refused(name, tmp_path):
    file = FILES[name]
    with (tmp_path / "file").open("wb") as sparse:
        sparse.truncate(file.most_bytes + 1)
    with pytest.raises(file.refusal, match=f"larger than the limit of {file.most_bytes >> 20} MiB"):
        file.read(tmp_path / "file")
    refusal, words = (OSError, "Is a directory") if name == "plan" else (file.refusal, "cannot be read: Is a directory")
    with pytest.raises(refusal, match=words):
        file.read(tmp_path)


@pytest.mark.parametrize("name", [name for name in FILES if name != "workload"])  # workloads may repeat keys
def test_file_with_duplicated_contents_is_rejected(name, tmp_path):
    (tmp_path / "file").write_text(FILES[name].text * 2)
    with pytest.raises(FILES[name].refusal):
        FILES[name].read(tmp_path / "file")


@pytest.mark.parametrize("name", ["tape", "plan"])
def test_a_file_of_a_later_version_is_refused(name, tmp_path):
    (tmp_path / "file").write_text(FILES[name].text.replace('"format": 1', '"format": 99'))
    with pytest.raises((tape_file.OtherFormat, PlanUnreadable), match=r"99.*use the (Drillyard )?version"):
        FILES[name].read(tmp_path / "file")


def test_a_workload_file_is_read_as_java_reads_it(tmp_path):
    (tmp_path / "file").write_bytes(b"# Gr\xf6\xdfe \x85 more\ntable=\\ud83d\\ude00\\ud83d\nmaxexecutiontime=1m\n")
    core, _ = FILES["workload"].read(tmp_path / "file")
    assert (core.table, core.maxexecutiontime) == ("😀\ufffd", 60)


def test_drill_times_accept_units_and_infinite_limits():
    text = catalogue.read_source("store-lost").replace("at_s = 10", 'at_s = "1m30s"').partition("[limits]")[0]
    found = catalogue.parse("a", f'{text}[limits]\ndiagnose_s = inf\nrestore_s = "2m"\nstays_s = 5', 1)
    assert (found.phases[0].after_s, found.limits.diagnose_s, found.limits.restore_s) == (90, math.inf, 120)
    first = json.loads(tape()[0].line())
    first["limits"]["diagnose_s"] = math.inf
    assert tape_file.parse([json.dumps(first)])[0].limits.diagnose_s == math.inf


@pytest.mark.parametrize(
    "line",
    [
        '{"at": 3, "what": "started", "member": "pd0"}',
        '{"at": 3, "what": "exited", "member": "pd0"}',
        '{"at": 3, "what": "started", "member": "pd0", "pid": "x", "identity": ""}',
        '{"at": 1e400, "what": "paused", "member": "pd0"}',
        '{"at": 3, "what": ["paused"], "member": "pd0"}',
        '{"at": 3, "what": "of a later version", "member": "pd0"}',
        '{"at": 3, "what": "remo',
        pytest.param(DEEP, id="deep"),
        pytest.param("\0" * 3 * journal.MAX_LINE_BYTES, id="zeros"),
    ],
)
def test_journal_tolerates_damaged_and_duplicate_records(line, tmp_path):
    with closing(journal.Journal(tmp_path / "file")) as written:
        written.write(journal.KEEPER_STARTED, keeper=1, identity="a")
        written.write(journal.STARTED, "pd0", pid=2, identity="b")
    whole, text = journal.replay(journal.read(tmp_path / "file")).runs, (tmp_path / "file").read_text()
    (tmp_path / "file").write_text(f"{text}{text}{line}\n")
    assert whole["pd0"]["pid"] == 2
    assert journal.replay(journal.read(tmp_path / "file")).runs == whole


@pytest.mark.parametrize(
    ("change", "words"),
    [
        ("UPDATE faults SET options = '{'", "contains a corrupt fault record"),
        ("UPDATE faults SET things = '7'", "contains a corrupt fault record"),
        ("PRAGMA user_version = 99", "later version"),
        ("DROP TABLE steps", "no such table"),
    ],
)
def test_a_damaged_or_later_ledger_is_refused(change, words, tmp_path):
    with ledger.opened(tmp_path) as book:
        book.intend(ledger.Intent("a", "kill", "pd0", {}, None, ("pd0",), {}))
        assert book.fault(10**30) is None
    with closing(sqlite3.connect(tmp_path / ledger.FILE, isolation_level=None)) as database:
        database.execute(change)
    with pytest.raises(ledger.LedgerUnusable, match=words), ledger.opened(tmp_path) as book:
        book.open_faults()


# ---- options and parameters ----


def options_in(command, path=""):
    yield from ((f"{path}{one.opts[0]}", one) for one in command.params if isinstance(one, click.Option))
    for name in command.list_commands(None) if isinstance(command, click.Group) else ():
        yield from options_in(command.get_command(None, name), f"{path}{name} ")


OPTIONS = dict(options_in(main.app))
TYPED = {"DURATION": ("1m30s", 90), "MINUTES": ("1m30s", 1.5), "SIZE": ("1KB", 1024)}
NOT_NUMBERS = ("1e400", "nan", "soon", "1,5")


def test_options_use_shared_quantity_parser():
    assert not {one.metavar for one in OPTIONS.values()} & {"SECONDS", "TIME", "BYTES"}
    assert [name for name, one in OPTIONS.items() if one.type.name.startswith("float")] == ["load --rate"]
    assert all(isinstance(one.type, QuantityParamType) == (one.metavar in TYPED) for one in OPTIONS.values())


@pytest.mark.parametrize("name", [name for name, one in OPTIONS.items() if one.metavar in TYPED])
def test_an_option_takes_a_number_or_a_unit(name):
    option = OPTIONS[name]
    text, value = TYPED[option.metavar]
    assert (option.type("7"), option.type(text)) == (7, value)
    for wrong in NOT_NUMBERS:
        with pytest.raises(click.BadParameter, match="write it as"):
            option.type(wrong)


def of_fault(kind, name):
    return lambda given: resolve_fault_options(kind, {name: given})[name]


PARAMETERS = {
    "ClusterOptions timeout_s": lambda given: ClusterOptions(timeout_s=given).request("a").timeout_s,
    "LoadPlan duration_s": lambda given: LoadPlan(duration_s=given).core()[0].maxexecutiontime,
    "LoadPlan timeout_s": lambda given: LoadPlan(timeout_s=given).timeout_s,
    "LoadPlan value_bytes": lambda given: LoadPlan(value_bytes=given).core()[0].fieldlength,
    **{f"{kind.name} {one.name}": of_fault(kind, one.name) for kind in KINDS.values() for one in kind.options},
    **{f"{action.name} {one.name}": one.parse_value for action in actions().values() for one in action.parameters},
}
UNITS = {"s": ("1m30s", 90), "ms": ("0.2s", 200), "mb": ("1GB", 1024), "bytes": ("1KB", 1024)}


@pytest.mark.parametrize("name", list(filter(has_unit, PARAMETERS)))
def test_a_parameter_takes_a_number_or_a_unit(name):
    text, value = UNITS[name.rpartition("_")[2]]
    assert [PARAMETERS[name](given) for given in (20, "20", text)] == [20, 20, value]
    for wrong in NOT_NUMBERS:
        with pytest.raises(BAD_INPUT, match="write it as"):
            PARAMETERS[name](wrong)


@pytest.mark.parametrize(("text", "sent"), [("4", 4), ("1h", "1h"), ("1e400", "1e400"), (DEEP, DEEP)], ids=range(4))
def test_setting_value_is_finite_number_or_string(text, sent):
    assert _to_pd_value(text) == sent


def test_python_api_durations_accept_strings():
    declared = [(one.name, one.type) for record in (ClusterOptions, LoadPlan) for one in fields(record)]
    for owner in (Cluster, SyncCluster, Yard, OperatorSession):
        for _, method in inspect.getmembers(owner, inspect.isfunction):
            declared += [(one.name, one.annotation) for one in inspect.signature(method).parameters.values()]
    types = {annotation for name, annotation in declared if name.endswith("_s")}
    assert types
    assert [one for one in types if "Duration" not in one and "str" not in one] == []


@pytest.mark.parametrize(
    "words",
    [
        "load a --threads 100000000000",
        "render compose --tikv 100000000000",
        "sim --seeds 0.." + "9" * 5000,
        "load " + "a" * 300,
        "drill grade Gr\udcf6\udcdfe",
    ],
    ids=lambda words: ascii(words[:25]),
)
def test_invalid_arguments_exit_with_code_2(words, tmp_path, monkeypatch, capsys):
    monkeypatch.setenv("DRILLYARD_HOME", str(tmp_path))
    sys.stderr.reconfigure(errors="backslashreplace")  # as `cli.main` does
    assert main.app(words.split(), standalone_mode=False) == 2
    assert "no cluster" not in capsys.readouterr().err


# ---- requests ----


@asynccontextmanager
async def session_server(executor):
    async with http_api.serve_session(OperatorSession(executor, {})) as address:
        yield f"{address}act/start", {"member": "tikv1"}


@asynccontextmanager
async def running(serve):
    ready = asyncio.get_running_loop().create_future()
    task = asyncio.create_task(serve(ready.set_result))
    try:
        yield await ready
    finally:
        task.cancel()
        await asyncio.wait([task])


@asynccontextmanager
async def web_server(executor):
    app = create_app(DashboardBackend("", None, ClusterControls(executor, None, None, None)), "token")
    async with running(lambda on_ready: asgi_server.serve(app, 0, on_ready)) as port:
        yield f"http://127.0.0.1:{port}/token/act", {"name": "start", "arguments": {"member": "tikv1"}}


def client():
    return httpx.AsyncClient(timeout=30, trust_env=False, headers={"Content-Type": "application/json"})


async def in_chunks(size):
    for _ in range(size >> 16):
        yield b" " * (1 << 16)


@pytest.mark.parametrize("server", [session_server, web_server])
def test_server_rejects_bad_bodies_and_keeps_serving(server, tmp_path):
    too_large = 8 * limits.MAX_REQUEST_BYTES
    refused = [
        (b" " * too_large, 413, "larger than the limit of 1 MiB"),
        (in_chunks(too_large), 413, "larger than the limit of 1 MiB"),
        (DEEP, 400, "deeper than the limit"),
        ('{"reason": 1e400}', 400, "reason is not a finite number"),
        (b"\xff{", 400, "not JSON"),
    ]

    async def scenario():
        executor = ActionExecutor(troubled(), record=make_ledger_recorder(tmp_path, "a"))
        async with server(executor) as (url, order), client() as http:
            for body, status, words in refused:
                answer = await http.post(url, content=body)
                assert (answer.status_code, words in answer.json()["error"]) == (status, True)
            body = json.dumps(order | {"reason": "cut \ud83d"}).encode("utf-8-sig").ljust(limits.MAX_REQUEST_BYTES)
            assert (await http.post(url, content=body)).json()["outcome"] == "done"

    asyncio.run(scenario())
    with ledger.opened(tmp_path) as book:
        assert {row[3] for row in book.actions("a")} == {"cut \ufffd"}


@pytest.mark.parametrize(
    ("request_", "status"),
    [
        (b"hello\r\n\r\n", 400),
        (b"OPTIONS * HTTP/1.1\r\nHost: a\r\n\r\n", 404),
        (b"GET //[ HTTP/1.1\r\nHost: a\r\n\r\n", 404),
        (b"POST / HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\nContent-Length: 2\r\n\r\n", 100),
        (b"POST / HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\nContent-Length: 2000000\r\n\r\n", 413),
    ],
)
def test_session_server_handles_unusual_request_heads(request_, status):
    async def scenario():
        async with session_server(ActionExecutor(troubled())) as (url, _):
            reader, writer = await asyncio.open_connection("127.0.0.1", httpx.URL(url).port)
            with closing(writer):
                writer.write(request_)
                return await reader.readline()

    assert int(asyncio.run(scenario()).split()[1]) == status


def test_the_mcp_server_has_the_same_limit():
    async def scenario():
        server = mcp.create_action_server(OperatorSession(ActionExecutor(troubled()), {}))
        async with running(lambda on_ready: mcp.serve_http(server, 0, on_ready)) as url, client() as http:
            http.headers["Accept"] = "application/json, text/event-stream"
            return [
                (await http.post(url, content=body)).status_code
                for body in (" " * (limits.MAX_REQUEST_BYTES + 1), DEEP)
            ]

    assert asyncio.run(scenario()) == [413, 400]


@pytest.mark.parametrize(
    ("read", "refusal"),
    [(parse_json, InvalidJson), (online_config.parse_config_request, online_config.ConfigChangeRejected)],
)
def test_emulated_members_validate_json_bodies(read, refusal):
    assert read(rb'{"a": "\ud83d"}') == {"a": "\ufffd"}
    for value in ("1e400", "9" * 400, "9" * 5000, "NaN", DEEP):
        with pytest.raises(refusal):
            read(f'{{"a": {value}}}'.encode())


def test_pd_rejects_1e400_with_same_error_as_real_pd():
    with pytest.raises(
        InvalidJson, match=r"^json: cannot unmarshal number 1e400 into Go value of type float64$"
    ) as refused:
        parse_json(b'{"leader": 1, "region": 1, "x": ["1e400", 1e400]}')
    assert refused.value.mistake.offset == 48


def test_docs_state_the_limits():
    page = (Path(__file__).parents[3] / "docs" / "reference/command-line.md").read_text(encoding="utf-8")
    sizes = [
        f"{size >> 20} MiB" for size in (limits.MAX_FILE_BYTES, limits.MAX_RECORDING_BYTES, limits.MAX_REQUEST_BYTES)
    ]
    counts = [f"{count:,}" for count in (limits.MAX_TABLES, limits.MAX_SETTINGS, limits.MAX_THREADS)]
    assert [one for one in (*sizes, *counts, f"{limits.MAX_DEPTH} levels") if f"| {one} |" not in page] == []
