"""Tests that settings and schedulers left behind in PD take effect, and that actions can show and remove them."""

import asyncio
import json

from drillyard.actions.executor import ActionExecutor
from drillyard.actions.requests import Outcome, Policy
from tests.support.pd_steps import PDS, leader

LIMIT = "schedule.leader-schedule-limit"


async def do(cluster, name, **arguments):
    answer = await ActionExecutor(cluster, Policy.ALL).call(name, arguments)
    assert answer.outcome is Outcome.DONE, answer.why
    return answer.value


async def post(cluster, path, body):
    await do(cluster, "pd-send", method="POST", path=path, body=json.dumps(body))


def test_a_temporary_setting_outlives_the_leader_and_ends_by_time_or_request(virtual_cluster):
    async def steps(cluster):
        await post(cluster, "/config?ttlSecond=20", {LIMIT: 0})
        await post(cluster, "/config?ttlSecond=600", {"schedule.max-snapshot-count": 1})
        first = await leader(cluster)
        await do(cluster, "transfer-pd-leader", member=next(name for name in PDS if name != first))
        await asyncio.sleep(5)
        assert await leader(cluster) != first
        shown = await do(cluster, "config")
        assert shown["temporary"] == {LIMIT: "0", "schedule.max-snapshot-count": "1"}
        assert shown["schedule"]["leader-schedule-limit"] == 4
        assert (
            "clean up TTL"
            in (await ActionExecutor(cluster, Policy.ALL).call("set", {"setting": LIMIT, "value": 8})).why
        )
        await post(cluster, "/config?ttlSecond=0", {"schedule.max-snapshot-count": 1})
        await asyncio.sleep(25)
        assert "temporary" not in await do(cluster, "config")

    virtual_cluster(steps)


def test_the_label_scheduler_moves_leaders_off_a_store_that_rejects_them(virtual_cluster):
    async def leading(cluster):
        return [one["member"] for one in (await do(cluster, "stores"))["stores"] if one["status"].get("leader_count")]

    async def steps(cluster):
        [store] = await leading(cluster)
        await do(cluster, "set-label", member=store, key="zone", value="far")
        rejection = {"type": "reject-leader", "action": "set", "label-key": "zone", "label-value": "far"}
        await post(cluster, "/config/label-property", rejection)
        await do(cluster, "add-scheduler", scheduler="label-scheduler")
        await asyncio.sleep(15)
        assert store not in await leading(cluster)
        await post(cluster, "/schedulers/label-scheduler", {"delay": 60})
        assert [one["name"] for one in await do(cluster, "schedulers") if one.get("is_paused")] == ["label-scheduler"]

    virtual_cluster(steps)


def test_a_path_may_have_coded_characters(virtual_cluster):
    async def steps(cluster):
        rule = {"id": "import/1", "labels": [{"key": "schedule", "value": "deny"}], "rule_type": "key-range"}
        await post(cluster, "/config/region-label/rule", rule | {"data": [{"start_key": "", "end_key": ""}]})
        assert (await do(cluster, "pd-get", path="/config/region-label/rule/import%2F1"))["id"] == "import/1"

    virtual_cluster(steps)
