"""Attached clusters with a real PD."""

import asyncio
import json
import time
from dataclasses import replace

import pytest
from real_pd import RealPd, executable

from bench.synthetic_cluster import SyntheticLayout, synthetic_cluster
from drillyard.api import Yard
from drillyard.clients.calls import dial_directly
from drillyard.clients.diagnostics import DiagnosticsClient
from drillyard.health.log_lines import parse_log_time
from drillyard.operations.survey.restart_history import search_previous_run
from drillyard.wire import http1
from tests.support.sent_requests import Recorder, changes_in
from tests.support.shell import Shell
from tests.support.shell import drillyard as drillyard

pytestmark = pytest.mark.timeout(400)


def test_a_dead_store_is_diagnosed_without_writes(drillyard, tmp_path):
    members = drillyard("up", "--pd-binary", str(executable("pd-server-81")), "--json").document["report"]["members"]
    other, recorder = Shell(tmp_path / "other"), Recorder(tmp_path / "sent")
    other.env |= recorder.environment
    rows = other("attach", "prod", "--pd", members[0]["addresses"]["client"], "--json").document["deployment"][
        "members"
    ]
    assert "prod serves reads, writes not tested" in other("verify", "--wait", "--name", "prod").out
    name = next(row["name"] for row in rows if row["addresses"] == members[-1]["addresses"])

    drillyard("kill", members[-1]["name"])
    deadline, text = time.monotonic() + 90, ""
    while "PD lists it as Disconnected" not in text:  # check the cause both before and after PD notices
        assert time.monotonic() < deadline, text
        cause = other("verify", "--name", "prod", "--json").document["error"]["cause"]
        assert (cause["name"], cause["members"]) == ("store-down", [name]), json.dumps(cause)
        text = cause["text"]
        time.sleep(4)
    assert other("diagnose", "--name", "prod").code == 4
    requests = recorder.take({int(one.split(":")[1]) for row in members for one in row["addresses"].values()})
    assert requests
    assert changes_in(requests) == []


def test_a_real_pd_serves_its_log_and_host_facts(tmp_path):
    with RealPd("81", tmp_path) as pd:
        client = DiagnosticsClient(f"127.0.0.1:{pd.client_ports[0]}", dial_directly)
        served = asyncio.run(client.tail(100_000, time.time())).lines
        written = (tmp_path / "pd0.log").read_text().splitlines()
        assert len(served) > 20
        for one, other in zip(served, written, strict=False):  # the served time is in UTC
            assert (parse_log_time(one, 0), one[32:]) == (parse_log_time(other, 1), other[32:].rstrip())
        machine = asyncio.run(client.machine())
        assert machine.cpus >= 1
        assert machine.memory_bytes > 1 << 28
        assert asyncio.run(search_previous_run(client, time.time())) is None


@pytest.mark.provokes("tiflash-down")
@pytest.mark.long
def test_many_regions_with_tiflash_are_not_downloaded(tmp_path, monkeypatch):
    shape, sizes, exchange = SyntheticLayout(20, 10_000, has_tiflash=True), [], http1._Connection.exchange

    async def counted(connection, request):
        answer = await exchange(connection, request)
        sizes.append(answer.body.count(b'"epoch"'))
        return answer

    monkeypatch.setattr(http1._Connection, "exchange", counted)

    async def scenario(leader):
        yard = Yard(tmp_path / "home")
        async with synthetic_cluster(leader, shape) as cluster:
            standing = await yard.attach("large", leader)
            assert (len(standing.members), [one.name for one in standing.tiflash]) == (23, ["tiflash-21"])
            assert not any("0.0.0.0" in one.addresses.get("status", "") for one in standing.members)
            report = await yard.cluster("large").verify(90)
            assert report.is_ready, report.trouble
            assert report.survivability.text[1:] == (
                "only the first 1024 regions were checked",
                "only three links per store were checked",
            )

            async def until_trouble(is_it):
                deadline, trouble = time.monotonic() + 120, None
                while trouble is None or not is_it(trouble):
                    assert time.monotonic() < deadline, trouble
                    await asyncio.sleep(5)
                    sizes.clear()
                    trouble = (await yard.cluster("large").diagnose()).report.trouble
                    assert 1024 <= sum(sizes) < 0.7 * shape.regions

            cluster.silent = {21}
            await until_trouble(lambda one: one.cause.name == "tiflash-down")
            cluster.silent, cluster.shape = set(), replace(shape, late=tuple(range(1, 21)))
            await cluster.report_regions()
            await until_trouble(lambda one: one.lacks[0].startswith("10000 regions ("))

    with RealPd("81", tmp_path) as pd:
        asyncio.run(scenario(f"127.0.0.1:{pd.client_ports[pd.leader()]}"))
