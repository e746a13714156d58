"""Changes that put redundancy at risk need consent, heavy ones warn, and GC follows the clients' protocol."""

from drillyard.actions import risks
from drillyard.actions.executor import ActionExecutor
from drillyard.actions.requests import Outcome, Policy
from drillyard.clients import etcd
from drillyard.clients.garbage_collection import timestamp_before
from tests.support.pd_steps import STORES

SSD_RULE = (
    '{"group_id": "pd", "id": "default", "role": "voter", "count": 3, "location_labels": ["zone"],'
    ' "label_constraints": [{"key": "disk", "op": "notIn", "values": ["hdd"]}]}'
)


def setting(name, value):
    return "set", {"setting": name, "value": value}


def label(key, value, member="tikv0"):
    return "set-label", {"member": member, "key": key, "value": value}


def post(path, body):
    return "pd-send", {"method": "POST", "path": path, "body": body}


RISKY = [
    (setting("replication.enable-placement-rules", "false"), "only placement rules"),
    (setting("replication.location-labels", "host"), risks.MOVES_TOGETHER),
    (setting("replication.location-labels", "host,zone"), risks.MOVES_TOGETHER),
    (setting("replication.location-labels", "zone,rack"), "by 'rack'"),
    (setting("replication.isolation-level", "zone"), risks.CHANGES_PLACEMENT),
    (setting("schedule.enable-location-replacement", "false"), risks.MOVES_TOGETHER),
    (setting("schedule.max-snapshot-count", 0), risks.STOPS_REPAIR),
    (setting("schedule.patrol-region-interval", "1h"), risks.STOPS_REPAIR),
    (label("Engine", "tiflash"), risks.EXCLUDES_STORE),
    (label("disk", "hdd"), risks.EXCLUDES_STORE),
    (label("ZONE", "tikv1"), risks.MOVES_TOGETHER),
    (label("zone", None), risks.MOVES_TOGETHER),
    (("set-store-limit", {"rate": 0.01}), risks.STOPS_REPAIR),
    (("edit-config", {"member": "tikv0", "setting": "server.labels.zone", "value": "b"}), risks.CHANGES_PLACEMENT),
    (post("/config", '{"max-replicas": 1}'), risks.CHANGES_PLACEMENT),
    (post("/config/rule", SSD_RULE), risks.CHANGES_PLACEMENT),
    (post("/store/<tikv0>/label", '{"engine": "tiflash"}'), risks.CHANGES_PLACEMENT),
]
HEAVY = [
    ("compact", {"member": "tikv0"}),
    ("etcd-defragment", {"member": "pd0"}),
    ("add-scheduler", {"scheduler": "shuffle-region-scheduler"}),
    ("set-store-limit", {"rate": 600}),
    setting("replication.location-labels", "zone,host"),
    setting("replication.max-replicas", 5),
]
HARMLESS = [label("team", "a"), label("zone", "tikv0"), setting("schedule.patrol-region-interval", "20ms")]


def test_risky_changes_are_held_and_heavy_ones_warn(virtual_cluster):
    async def steps(cluster):
        executor = ActionExecutor(cluster)
        labels = [label(key, store, store) for store in STORES for key in ("zone", "host")]
        for call in (*labels, setting("replication.location-labels", "zone")):
            assert (await executor.call(*call)).outcome is Outcome.DONE, call
        assert (await ActionExecutor(cluster, Policy.ALL).call(*post("/config/rule", SSD_RULE))).why == ""
        for call, reason in RISKY:
            answer = await executor.call(*call)
            assert (answer.outcome, reason in f"{answer.why}.") == (Outcome.HELD, True), answer
        for call in HEAVY + HARMLESS:
            found = await executor.predict(*call)
            assert (found.refusal, found.needs_consent) == ("", False), call
            assert found.request.cost.text.startswith("No impact") is (call in HARMLESS), call

    virtual_cluster(steps)


def test_gc_stays_behind_registered_transactions_and_tells_clients(virtual_cluster):
    async def steps(cluster):
        async with cluster.txn_client() as client:
            start_ts = await timestamp_before(client, 60)
        key, value = map(etcd.encode_base64, (f"{etcd.MIN_START_TS_PREFIX}one", str(start_ts)))
        await cluster.request_etcd("kv/put", {"key": key, "value": value})
        for keep_s, held_by in ((0, "a running transaction"), (3600, None)):  # the second must not move it back
            answer = (await ActionExecutor(cluster, Policy.ALL).call("run-gc", {"keep_s": keep_s})).value
            assert (answer["safe_point"], answer["held_back_by"]) == (start_ts - 1, held_by)
            saved = await cluster.request_etcd("kv/range", {"key": etcd.encode_base64(etcd.SAVED_SAFE_POINT_KEY)})
            assert etcd.decimal_values(saved) == [start_ts - 1]

    virtual_cluster(steps)
