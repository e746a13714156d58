"""What an operator sees in a trial does not depend on the machine that runs it."""

import asyncio

import pytest

from drillyard.api import Yard
from drillyard.clients.response_parsing import parse_size
from drillyard.drills.rulesets.incident.operators.expert.view import CachedClusterView
from drillyard.emulator.host import standard_host

pytestmark = pytest.mark.timeout(600)
UNUSUAL_HOST = """
import os, platform
os.statvfs = lambda path: os.statvfs_result((1 << 20, 1 << 20, 10_000, 500, 500, 9999, 9999, 9999, 0, 255))  # 95 % full
os.cpu_count = lambda: 96
platform.node = lambda: "laptop"
"""
DRILL = """
format = 2
title = "A store is killed"
closing = ["repaired"]
setup = { spare_tikv = 1, regions = 1 }
load = { rate = 4, keys = 20 }
phases = [{ faults = [{ kind = "kill", target = "tikv1", truth = { causes = ["killed"] } }] }]
page = { key = "store-down", text = "A store is down.", when = {} }
objective = { holds_s = 3, slow_ms = 3200 }
goal = { ready = true }
solutions = [{ name = "start", steps = [{ action = "start", member = "tikv1" }] }]
"""


@pytest.mark.parametrize("runtime", ["virtual", "local"])
def test_original_replaced_and_added_stores_report_the_standard_host(tmp_path, monkeypatch, runtime):
    (tmp_path / "sitecustomize.py").write_text(UNUSUAL_HOST)
    (drill := tmp_path / "mine.toml").write_text(DRILL)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=":")
    monkeypatch.setenv("TZ", "JST-9")
    seen = {}

    async def operate(session):
        await session.pages_after(0)
        seen["errors"] = [(await session.act("replace", member="tikv1")).why, (await session.act("scale", tikv=4)).why]
        view = CachedClusterView(session)
        seen["stores"] = [
            (one["capacity"], parse_size(one["available"]) > 0.99 * parse_size(one["capacity"]), one["deploy_path"])
            for one in (await view.stores()).values()
        ]
        seen["cpus"] = await view.metric("tikv3", "tikv_server_cpu_cores_quota")
        seen["memory"] = await view.metric("tikv3", "tikv_server_memory_quota_bytes")
        seen["name"] = (await view.read("pd-get", path="/config/default"))["name"]
        seen["logs_in_utc"] = "+00:00]" in await view.log("tikv3")
        session.finish()

    asyncio.run(Yard(tmp_path / "home").drill(str(drill), operate, seed=1, runtime=runtime))
    assert seen == {
        "errors": ["", ""],
        "stores": [("100GiB", True, "/usr/bin")] * 4,
        "cpus": standard_host.CPUS,
        "memory": standard_host.MEMORY_BYTES,
        "name": "pd-localhost",
        "logs_in_utc": True,
    }
