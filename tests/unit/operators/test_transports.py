"""Every transport passes on a drill's own causes and the fields of a requested change."""

import asyncio
import json

import httpx
import pytest
from mcp import Client

from drillyard.actions.executor import ActionExecutor
from drillyard.health.causes.catalogue import CAUSES
from drillyard.operators import human
from drillyard.operators.session import Alert, OperatorSession
from drillyard.operators.tools import SessionTools
from drillyard.operators.transports.http_api import serve_session
from drillyard.operators.transports.mcp import TrialServer
from tests.support.fake_cluster import troubled
from tests.support.waiting import until_async

OWN = {"cron-job": "A nightly job stops the store."}
DIAGNOSIS = {"cause": "cron-job", "members": ["tikv1"]}
REQUEST = {"kind": "remove-stores", "members": ["tikv1"]}


@pytest.fixture
def session():
    alert = Alert(1, "opened", "request", "Remove a store.", request=REQUEST)
    return OperatorSession(ActionExecutor(troubled()), {**CAUSES, **OWN}, pages=[alert])


def test_http(session):
    async def scenario():
        async with serve_session(session) as url, httpx.AsyncClient(base_url=url, trust_env=False) as client:
            assert (await client.get("")).json()["causes"] == session.causes
            assert "cron-job" in (await client.get("tools")).text
            assert OWN["cron-job"] in (await client.get("causes")).text
            assert (await client.post("diagnose", json=DIAGNOSIS)).status_code == 200
            assert (await client.get("pages")).json()["pages"][0]["request"] == REQUEST

    asyncio.run(scenario())


def test_a_shared_mcp_server_follows_the_trial(session):
    async def listed_causes(client):
        [tool] = [tool for tool in (await client.list_tools()).tools if tool.name == "diagnose"]
        return tool.input_schema["properties"]["cause"]["enum"]

    async def scenario():
        trials = TrialServer(CAUSES)
        async with trials.serve_http() as url, Client(url) as client:
            assert await listed_causes(client) == list(CAUSES)
            with trials.serve_trial(SessionTools(session)):
                assert OWN["cron-job"] in (await client.call_tool("task")).content[0].text
                assert not (await client.call_tool("diagnose", DIAGNOSIS)).is_error
                assert await listed_causes(client) == list(session.causes)
                assert (await client.call_tool("task")).content[0].text == session.terms.task
                assert json.loads((await client.call_tool("pages")).content[0].text)[0]["request"] == REQUEST
            with trials.serve_trial(SessionTools(OperatorSession(session.executor, CAUSES))):
                assert await listed_causes(client) == list(CAUSES)

    asyncio.run(scenario())


def test_human(session, tmp_path):
    async def scenario():
        shown = []
        working = asyncio.create_task(human.make_operator(tmp_path, "drill", shown.append)(session))
        await until_async(lambda: len(shown) == 2, "the request is shown")
        assert json.dumps(REQUEST) in shown[1]
        assert (human.find_drill_causes(tmp_path), human.find_drill_causes(tmp_path, "other")) == (session.causes, {})
        await human.submit_answer(tmp_path, "diagnose", DIAGNOSIS)
        session.finish()
        await working
        assert human.find_drill_causes(tmp_path) == {}

    asyncio.run(scenario())
