"""Tests that a single function is enough to add an action to every interface.

The action table is built only once, so the test runs in a subprocess.
"""

import subprocess
import sys
from pathlib import Path

PROGRAM = """
import asyncio, inspect, json
from typing import Annotated

from drillyard.actions import pd
from drillyard.actions.parameters import StoreName
from drillyard.actions.table import action


@action()
async def compact_store(cluster, member: StoreName, level: Annotated[int, "down to which"] = 2) -> str:
    '''Compact a store.'''
    return f"{member} to {level}"


pd.compact_store = compact_store

import httpx
from tests.support.fake_cluster import FakeCluster
from mcp import Client

import drillyard
from drillyard.cli.main import app
from drillyard.web import state
from drillyard.operators.transports import http_api, mcp


async def main():
    session = drillyard.OperatorSession(drillyard.ActionExecutor(FakeCluster()), {})
    async with http_api.serve_session(session) as address, httpx.AsyncClient(trust_env=False) as http:
        print("http:", (await http.post(f"{address}act/compact-store", json={"member": "tikv1"})).json()["answer"])
    async with Client(mcp.create_action_server(session)) as client:
        answer = await client.call_tool("compact_store", {"member": "tikv2", "level": 3})
        print("mcp:", json.loads(answer.content[0].text)["answer"])


asyncio.run(main())
app(["act"], standalone_mode=False)
print("method:", inspect.signature(drillyard.SyncCluster.compact_store))
for role in ("pd", "tikv"):
    print("button:", role, "compact-store" in state._available_actions(SimpleNamespace(role=role, state="running")))
"""


def test_new_action_appears_in_every_interface():
    root = Path(__file__).parents[3]
    setup = f"import sys; from types import SimpleNamespace; sys.path.append({str(root)!r})"
    lines = subprocess.check_output([sys.executable, "-c", setup + PROGRAM], text=True).splitlines()
    found = {" ".join(line.replace('"', "").split()) for line in lines}
    assert found >= {
        "http: tikv1 to 2",
        "mcp: tikv2 to 3",
        "compact-store member=… [level=2] Compact a store.",
        "method: (self, member: 'str', level: 'int' = 2) -> str",
        "button: pd False",
        "button: tikv True",
    }
