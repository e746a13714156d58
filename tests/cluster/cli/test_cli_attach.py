"""Tests of `drillyard attach`. The target cluster has a separate home directory, as if someone else owned it."""

import asyncio
import json
import signal
from contextlib import ExitStack, contextmanager

import httpx
import pytest
from mcp import Client, StdioServerParameters
from test_cli_web import wait_for_state

from drillyard.actions.table import actions
from drillyard.cli import exit_codes
from tests.support.ports import free_port
from tests.support.sent_requests import Recorder, changes_in
from tests.support.shell import CLI, Shell
from tests.support.tls_files import security, write_certificate
from tests.support.tunnels import tunnel

pytestmark = pytest.mark.timeout(400)
PROD = ("--name", "prod")


class Attached:
    def __init__(self, owner, tmp_path, *up):
        self.owner, self.shell, self.recorder = owner, Shell(tmp_path / "other"), Recorder(tmp_path / "sent")
        self.members = owner("up", "--json", *up).document["report"]["members"]
        self.pd = self.members[0]["addresses"]["client"]
        self.shell.env |= self.recorder.environment

    def __call__(self, *words):
        return self.shell(*words, *PROD)

    def attach(self, *options):
        return self.shell("attach", "prod", *options)

    def requests(self):
        return self.recorder.take({int(one.split(":")[1]) for row in self.members for one in row["addresses"].values()})

    def name_of(self, member):
        """Translate the owner's name for a member into its name in the attached cluster."""
        rows = self("status", "--json").document["deployment"]["members"]
        address = next(row["addresses"]["client"] for row in self.members if row["name"] == member)
        return next(row["name"] for row in rows if row["addresses"]["client"] == address)

    @contextmanager
    def serving(self, *words):
        with self.shell.begin(*words, *PROD) as process:
            try:
                yield process.stdout
            finally:
                process.send_signal(signal.SIGTERM)
                process.wait(60)


@pytest.fixture
def prod(full, tmp_path):
    attached = Attached(full, tmp_path)
    assert attached.attach("--pd", attached.pd).code == exit_codes.OK
    yield attached
    # A reset keeps PD's configuration, so undo the eviction that a test may have requested.
    httpx.delete(f"http://{attached.pd}/pd/api/v1/schedulers/evict-leader-scheduler", timeout=20)


async def call_every_tool(prod, store):
    """Call every MCP tool with valid arguments, so that only a missing permission can block the call."""
    words = [*CLI[1:], "mcp", "--policy", "all", *PROD]
    async with Client(StdioServerParameters(command=CLI[0], args=words, env=prod.shell.env)) as client:
        answers = {}
        for name, action in actions().items():
            given = {}
            for one in action.parameters:
                if one.is_required:
                    given[one.name] = ("pd0" if one.role == "pd" else store) if one.role is not None else "1"
            answer = await client.call_tool(name.replace("-", "_"), given)
            answers[name] = answer.is_error, answer.content[0].text
        return answers


def test_different_cluster_at_the_same_addresses_is_left_unchanged(drillyard, tmp_path):
    topology = "--topology", str(drillyard.topology(1, 1))
    prod = Attached(drillyard, tmp_path, *topology)
    assert prod.attach("--pd", prod.pd, "--allow-writes", "--allow-actions").code == exit_codes.OK
    drillyard("down", "--delete-data")
    drillyard("up", *topology)
    assert prod("verify", "--json").document["error"]["cause"]["name"] == "foreign-cluster"
    assert prod("put", "k", "v").code != exit_codes.OK
    assert prod("act", "set", "setting=schedule.max-snapshot-count", "value=9", "--yes").code != exit_codes.OK
    assert changes_in(prod.requests()) == []
    assert "another cluster is attached" in prod.attach("--pd", prod.pd.replace("127.0.0.1", "localhost")).err


@pytest.mark.parametrize(("host", "code"), [("", exit_codes.OK), ("elsewhere.invalid", exit_codes.NOT_READY)])
def test_tls_needs_certificates_for_the_addresses(drillyard, tmp_path, host, code):
    write_certificate(tmp_path, host)
    topology = drillyard.topology(1, 1)
    topology.write_text(security(tmp_path) + topology.read_text())
    prod = Attached(drillyard, tmp_path, "--topology", str(topology))
    assert "--cacert" in prod.attach("--pd", prod.pd).err
    files = "--cacert", f"{tmp_path}/cert.pem", "--cert", f"{tmp_path}/cert.pem", "--key", f"{tmp_path}/key.pem"
    ran = prod.attach("--pd", f"https://{prod.pd}", *files)
    assert ran.code == code
    if code == exit_codes.OK:
        assert prod("verify", "--wait").code == exit_codes.OK
        assert "scheme: https" in prod("render", "prometheus").out
    else:
        assert "certificate" in ran.err


@pytest.mark.provokes("addresses-unreachable")
def test_unreachable_addresses_are_reported_and_can_be_mapped(drillyard, tmp_path):
    write_certificate(tmp_path)  # valid for 127.0.0.1, but not for localhost
    topology = drillyard.topology(1, 1)
    topology.write_text(security(tmp_path) + topology.read_text())
    prod = Attached(drillyard, tmp_path, "--topology", str(topology))
    files = "--cacert", f"{tmp_path}/cert.pem", "--cert", f"{tmp_path}/cert.pem", "--key", f"{tmp_path}/key.pem"
    addresses = [prod.pd, *(prod.members[1]["addresses"][purpose] for purpose in ("client", "status"))]

    def cause():
        return prod("verify", "--json").document["error"]["cause"]["name"]

    with ExitStack() as stack:
        ports = {one: stack.enter_context(tunnel(one)) for one in addresses}
        closed = [f"--map-address={one}=127.0.0.1:{free_port()}" for one in addresses]
        options = "--pd", f"127.0.0.1:{stack.enter_context(tunnel(prod.pd))}", *files, *closed
        for fixed, address in enumerate(addresses):
            (finding,) = prod.attach(*options, "--json").document["findings"]
            assert [one for one in addresses if f"{one} " in finding["measured"]] == addresses[fixed:]
            assert finding["cause"] == cause() == "addresses-unreachable"
            options = ("--map-address", f"{address}=localhost:{ports[address]}")
        assert prod.attach(*options, "--allow-writes", "--json").document["findings"] == []
        for words in (("verify", "--wait"), ("put", "k", "v"), ("load", "--keys=5", "--duration=1"), ("act", "locks")):
            assert (ran := prod(*words)).code == exit_codes.OK, ran
        prod.attach("--allow-actions")
        assert prod("act", "etcd-defragment", "member=pd0").err.startswith("warning: The member serves no etcd")
        assert prod.requests() == []  # nothing went to an advertised address

        drillyard("kill", "tikv0")
        assert prod.attach("--json").document["findings"] == []
        assert cause() == "region-quorum-lost"


@pytest.mark.parametrize(
    ("words", "code", "why"),
    [
        (("prod",), 2, "--pd HOST:PORT"),
        (("Prod!", "--pd", "127.0.0.1:1"), 2, "not a valid cluster name"),
        (("prod", "--pd", "127.0.0.1"), 2, "HOST:PORT"),
        (("prod", "--pd", "127.0.0.1:70000"), 2, "HOST:PORT"),
        (("prod", "--pd", "127.0.0.1:1", "--map-address", "a:1"), 2, "HOST:PORT=HOST:PORT"),
        (("prod", "--pd", ""), 2, "HOST:PORT"),
        (("prod", "--pd", "https://127.0.0.1:1"), 2, "--cacert"),
        (("prod", "--pd", "127.0.0.1:1", "--cacert", "ca.pem"), 2, "three files"),
        (("prod", "--pd", "127.0.0.1:1", "--cacert", "a", "--cert", "b", "--key", "c"), 2, "cannot load the TLS files"),
        (("prod", "--pd", "127.0.0.1:{free}"), 4, "nothing is listening"),
    ],
)
def test_failed_attach_leaves_no_files(drillyard, words, code, why):
    ran = drillyard("attach", *(word.format(free=free_port()) for word in words))
    assert (ran.code, why in ran.err) == (code, True), ran
    assert not list(drillyard.home.glob("deployments/*"))


# The tests below share a cluster. They come last so that it does not run alongside the clusters above.


def test_nothing_is_written_or_changed_without_permission(prod):
    verified = prod("verify", "--wait", "--json").document["report"]
    assert (verified["is_ready"], verified["were_writes_tried"]) == (True, False)
    assert verified["gates"][-1]["found"] == "a key was read; writes not tested"
    assert verified["survivability"]["text"] == ["tolerates 1 PD failure and 1 TiKV failure"]
    for command in (("verify", "--wait"), ("diagnose",), ("up",)):
        ran = prod(*command)
        assert (ran.code, "prod serves reads, writes not tested" in ran.out, "ready" in ran.out) == (0, True, False), (
            ran
        )
        assert "prod is healthy" not in ran.out
    assert [prod(*words).code for words in (("status",), ("scan",), ("connect",), ("logs",))] == [0, 0, 0, 0]
    assert prod("render", "prometheus").out.count("targets:") == len(prod.members)
    with prod.serving("watch") as lines:
        assert next(line for line in lines if "not healthy" not in line).endswith("serves reads, writes not tested\n")
    with prod.serving("web", "--policy", "all") as lines:
        state = wait_for_state(lines.readline().split()[-1], lambda state: state["head"]["tone"] == "good")
        assert state["head"]["title"] == "The cluster serves reads, writes not tested"

    store = prod.name_of("tikv1")
    answers = asyncio.run(call_every_tool(prod, store))
    assert not any(answers[name][0] for name in ("members", "stores", "regions", "metrics", "locks", "logs")), answers
    changing = {name: answer for name, answer in answers.items() if actions()[name].changes}
    assert {name: text for name, (is_error, text) in changing.items() if "--allow-actions" not in text} == {}

    for words, why in (
        (("put", "k", "v"), "--allow-writes"),
        (("load", "--duration", "1"), "--allow-writes"),
        (("act", "evict-leaders", f"member={store}", "--yes"), "--allow-actions"),
        (("reset", "--delete-data"), "will not delete its keys"),
        (("down", "--delete-data"), "never deletes its data"),
        (("kill", store), "attached"),
        (("kill", store, "--measure"), "attached"),
        (("restart", "--rolling"), "attached"),
        (("replace", store), "attached"),
        (("scale", "--tikv", "4"), "attached"),
        (("up", "--tikv", "4"), "attached"),
        (("fault", "add", "evict-leaders", store), "another program"),
    ):
        ran = prod(*words)
        assert (ran.code, why in ran.err) == (exit_codes.BAD_INPUT, True), (words, ran)
    requests = prod.requests()
    assert {"/tikvpb.Tikv/RawGet", "/pdpb.PD/Tso", "batch empty", "GET /pd/api/v1/stores"} <= set(requests)
    assert changes_in(requests) == []
    assert "GET /pd/api/v1/regions" not in requests

    assert prod("down").out.startswith("prod is detached")
    assert prod.requests() == []
    assert prod("status").code == exit_codes.BAD_INPUT
    assert prod.owner("verify", "--wait").code == exit_codes.OK


def test_write_and_action_permissions_are_independent(prod):
    evict = "act", "evict-leaders", f"member={prod.name_of('tikv1')}", "--yes"
    assert prod.attach("--allow-writes").out.endswith("writes: allowed; admin changes: not allowed\n")
    assert "prod is healthy" in prod("verify", "--wait").out
    assert (prod("put", "k", "v").code, prod(*evict).code) == (exit_codes.OK, exit_codes.BAD_INPUT)
    assert prod.owner("get", "k").out == "v\n"
    assert changes_in(prod.requests()) == ["/tikvpb.Tikv/RawDelete", "/tikvpb.Tikv/RawPut"]

    assert prod.attach("--allow-actions").code == exit_codes.OK
    assert (prod("put", "k", "v").code, prod(*evict).code) == (exit_codes.BAD_INPUT, exit_codes.OK)
    assert [prod(*words).code for words in (("restart", "--rolling"), ("reset", "--delete-data"))] == [2, 2]
    assert changes_in(prod.requests()) == ["POST /pd/api/v1/schedulers"]


@pytest.mark.provokes("pd-down")
def test_down_members_are_reported_without_a_pd_leader(prod):
    prod.owner("kill", "pd0")  # the PD whose address was passed to `attach`
    error = prod("verify", "--wait", "--timeout", "8", "--json").document["error"]
    assert (error["kind"], error["cause"]["name"], error["cause"]["members"]) == ("not-ready", "pd-down", ["pd0"])
    assert "drillyard start" not in error["cause"]["mend"]
    prod.owner("kill", "pd1")
    document = prod("diagnose", "--json").document
    assert document["error"]["cause"]["name"] == "pd-quorum-lost"
    assert [row["state"] for row in document["report"]["members"]] == ["down"] * 2 + ["running"] * 4
    with prod.shell.begin("verify", "--wait", *PROD) as waiting:
        prod.owner("start", "pd0", "pd1")
        assert waiting.wait(90) == exit_codes.OK


def test_watch_tracks_added_and_removed_members(prod):
    with prod.serving("watch", "--json") as lines:
        events = (json.loads(line) for line in lines)
        next(event for event in events if event.get("is_ready"))
        prod.members = prod.owner("scale", "--tikv", "4", "--json").document["report"]["members"]
        key = f"store-down/{prod.name_of('tikv3')}"
        prod.owner("kill", "tikv3")
        next(event for event in events if (event["event"], event.get("key")) == ("opened", key))
        prod.owner("start", "tikv3")
        assert prod.owner("scale", "--tikv", "3").code == exit_codes.OK
        next(event for event in events if (event["event"], event.get("key")) == ("closed", key))
    assert len(prod("verify", "--wait", "--json").document["report"]["members"]) == 6
