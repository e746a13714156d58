"""Runs every action and every undo on a cluster with many regions, split at both raw and transactional keys."""

from contextlib import aclosing, closing, suppress
from functools import partial

import drillyard
from drillyard.actions.executor import available_actions
from drillyard.actions.requests import Outcome
from drillyard.clients import etcd
from drillyard.clients.batch_commands import CommandStreamPool
from drillyard.clients.timestamps import LOGICAL_BITS
from drillyard.errors import DrillyardError, NotServed
from drillyard.inputs.topology_file import parse_topology
from drillyard.wire import keys, kvrpcpb
from tests.support.waiting import until_async

REGIONS_PER_KEY_KIND = 12  # number of regions for each kind of key (raw and transactional)
WAIT_S = 120.0
LIMIT, SHUFFLE = "schedule.leader-schedule-limit", "shuffle-leader-scheduler"
EVICTION = "evict-leader-scheduler"
RECOVERIES = {"force-new-cluster", "pd-recover", "remove-failed-stores"}  # covered by the drills' solutions instead


class ActionExerciser:
    def __init__(self, cluster, executor, api_version):
        self.cluster, self.executor, self.pd = cluster, executor, executor.cluster.pd
        self.is_v2 = api_version == 2
        self.txn_keys = [(b"x\0\0\0" if self.is_v2 else b"") + b"t%02d" % at for at in range(REGIONS_PER_KEY_KIND)]
        self.done, self.undone = set(), set()

    async def run_action(self, name, **arguments):
        answer = await self.executor.call(name, arguments)
        assert answer.outcome is Outcome.DONE, f"{name}: {answer.why}"
        self.done.add(name)
        return answer

    async def read(self, name, **arguments):
        return (await self.run_action(name, **arguments)).value

    async def undo(self, answer):
        await self.run_action("undo", number=answer.request.number)
        self.undone.add(answer.request.name)

    async def state(self):
        """Return the settings, schedulers and member states, to check that an undo restores them exactly."""
        config, members = await self.read("config"), await self.read("members")
        settings = {name: value for name, value in config["schedule"].items() if isinstance(value, str | int | float)}
        schedulers = {one["name"]: one["members"] for one in await self.read("schedulers")}
        return settings, schedulers, {one["name"]: one["state"] for one in members["members"]}

    async def do_and_undo(self, name, **arguments):
        before = await self.state()
        answer = await self.run_action(name, **arguments)
        assert await self.state() != before, name
        await self.undo(answer)
        assert await self.state() == before, name

    async def regions(self):
        return (await self.read("regions", limit=1000))["regions"]

    async def wait_until_healthy(self):
        report = await self.cluster.verify(WAIT_S)
        assert report.is_ready, report.trouble

    async def split_and_fill(self):
        await self.run_action("set", setting="schedule.merge-schedule-limit", value=0)
        raw = [b"r%02d" % at for at in range(REGIONS_PER_KEY_KIND)]
        ends = [keys.encode(b"r\0\0\0" + key) if self.is_v2 else key for key in raw]
        ends += map(keys.encode, self.txn_keys)

        async def is_split():
            regions = await self.regions()
            missing = sorted(set(ends) - {bytes.fromhex(one["start_key"]) for one in regions})
            for region in regions:
                start, end = bytes.fromhex(region["start_key"]), bytes.fromhex(region["end_key"])
                if inside := [key.hex() for key in missing if start < key and (not end or key < end)]:
                    body = {"name": "split-region", "region_id": region["id"], "policy": "usekey", "keys": inside}
                    # the previous attempt's scheduling operator may still be pending
                    with suppress(DrillyardError):
                        await self.pd.request("POST", "/operators", body)
            return not missing

        await until_async(is_split, "the regions are split", timeout_s=WAIT_S, interval_s=0.1)
        await self.wait_until_healthy()
        for key in raw:
            await self.put_test_data(key, key)
        return tuple((key, key) for key in raw)

    async def put_test_data(self, key, value):
        """Write a key. PD is still balancing leaders, and a write during a leader transfer has an unknown outcome."""

        async def is_written():
            with suppress(NotServed):
                await self.cluster.put(key, value)
                return True

        await until_async(is_written, f"{key!r} is written", timeout_s=WAIT_S)

    async def lock(self, client, key, start):
        """Prewrite `key` using the cluster's API version. Return False on a region error."""
        with closing(CommandStreamPool(self.executor.cluster.resolve_address)) as streams:
            route = await client.requests.find_route(key)
            request = kvrpcpb.PrewriteRequest(
                context=route.context(),
                mutations=[kvrpcpb.Mutation(op=kvrpcpb.Op.Put, key=key, value=b"v")],
                primary_lock=self.txn_keys[0],
                start_version=start,
                lock_ttl=3_600_000,
            )
            request.context.api_version = kvrpcpb.APIVersion.V2 if self.is_v2 else kvrpcpb.APIVersion.V1
            answer = await streams.send(route.address, "prewrite", request, client.new_deadline())
        assert not answer.errors, answer
        client.requests.regions.invalidate(route)
        return not answer.HasField("region_error")

    async def check_transaction_actions(self):
        async with self.executor.cluster.txn_client() as client:
            start = await client.timestamps.get(client.new_deadline()) - (60_000 << LOGICAL_BITS)
            for key in self.txn_keys:
                await until_async(
                    partial(self.lock, client, key, start), f"{key} is locked", timeout_s=WAIT_S, interval_s=0.1
                )
        expected = [{"transaction": start, "keys": REGIONS_PER_KEY_KIND, "first": self.txn_keys[0].decode()}]
        (found,) = await self.read("locks")
        assert found.pop("age_s") >= 60
        assert found == expected[0] | {"primary": expected[0]["first"], "ttl_s": 3600}
        assert await self.read("end-transactions") == expected
        assert await self.read("locks") == []

    async def check_schedulers_and_settings(self):
        await self.do_and_undo("set", setting=LIMIT, value=7)
        await self.do_and_undo("set", setting="schedule.max-store-down-time", value="45m")
        await self.do_and_undo("add-scheduler", scheduler=SHUFFLE)
        await self.do_and_undo("remove-scheduler", scheduler="balance-region-scheduler")
        await self.do_and_undo("evict-leaders", member="tikv0")
        first = await self.run_action("evict-leaders", member="tikv0")  # must survive the undos below
        await self.do_and_undo("evict-leaders", member="tikv1")
        await self.do_and_undo("add-scheduler", scheduler=EVICTION, member="tikv1")
        await self.do_and_undo("remove-scheduler", scheduler=EVICTION)
        await self.undo(await self.run_action("evict-leaders", member="tikv0"))
        assert (await self.state())[1][EVICTION] == ["tikv0"]
        store = await self.store_id("tikv0")

        async def leads_none():
            return all(one["leader"].get("store_id") != store for one in await self.regions())

        await until_async(leads_none, "tikv0 leads no region", timeout_s=WAIT_S, interval_s=0.1)
        await self.undo(first)
        assert EVICTION not in (await self.state())[1]

    async def store_id(self, member):
        async def read():
            return next(one["store_id"] for one in (await self.read("members"))["members"] if one["name"] == member)

        return await until_async(read, f"PD reports {member}'s store ID", timeout_s=WAIT_S, interval_s=0.1)

    async def check_leader_transfers(self):
        off = await self.run_action("set", setting=LIMIT, value=0)
        store, region = await self.store_id("tikv2"), (await self.regions())[REGIONS_PER_KEY_KIND // 2]["id"]

        async def is_moved():
            await self.executor.call("move-leader", {"region": region, "member": "tikv2"})
            return any(one["id"] == region and one["leader"].get("store_id") == store for one in await self.regions())

        await until_async(is_moved, "the leader is moved", timeout_s=WAIT_S, interval_s=0.1)
        self.done.add("move-leader")
        await self.undo(off)
        other = "pd1" if (await self.pd.request("GET", "/leader"))["name"] == "pd0" else "pd0"
        await self.run_action("transfer-pd-leader", member=other)

        async def leads():
            return (await self.pd.request("GET", "/leader")).get("name") == other

        await until_async(leads, f"{other} is the PD leader", timeout_s=WAIT_S, interval_s=0.1)

    async def check_disk_actions(self):
        refused = await self.executor.call("grow-disk", {"member": "tikv0"})
        assert refused.why == "tikv0's disk cannot be enlarged"
        async with self.cluster.fault("low-space", "tikv0"):
            await self.run_action("grow-disk", member="tikv0")

    async def check_pd_state_actions(self):
        async def read():
            (label,) = [
                one["store"].get("labels") for one in (await self.read("stores"))["stores"] if one["member"] == "tikv1"
            ]
            return label or None, await self.read("pd-get", path="/stores/limit")

        for name, arguments in {
            "set-label": {"member": "tikv1", "key": "zone", "value": "b"},
            "set-store-limit": {"rate": 77},
        }.items():
            before, answer = await read(), await self.run_action(name, **arguments)
            assert await read() != before, name
            await self.undo(answer)
            assert await read() == before, name
        await self.run_action("pd-send", method="POST", path="/store/<tikv1>/weight", body='{"leader": 2, "region": 1}')
        assert (await self.read("pd-get", path="/store/<tikv1>"))["status"]["leader_weight"] == 2
        for at in range(20):
            await self.put_test_data(b"q%02d" % at, b"v")
        before = await self.regions()
        first = keys.encode(b"r\0\0\0q00") if self.is_v2 else b"q00"
        region = [one for one in before if bytes.fromhex(one["start_key"]) <= first][-1]["id"]

        async def is_split():
            await self.executor.call("split-region", {"region": region})
            return len(await self.regions()) > len(before)

        await until_async(is_split, "the region is split", timeout_s=WAIT_S, interval_s=0.1)
        self.done.add("split-region")

    async def check_host_actions(self):
        setting = "server.grpc-concurrency"
        edited = await self.run_action("edit-config", member="tikv1", setting=setting, value="3")
        assert (await self.read("config-file", member="tikv1"))[setting] == 3
        await self.undo(edited)
        assert setting not in await self.read("config-file", member="tikv1")
        async with self.cluster.fault("old-logs", "tikv0"):
            logs = (await self.read("files", member="tikv0"))["old_logs"]
            assert await self.read("delete-files", member="tikv0", pattern="logs/*") == list(logs)
        await self.wait_until_healthy()
        async with self.cluster.fault("take-port", "tikv1"):
            await self.run_action("end-process", member="tikv1")
        await self.run_action("post-notice", text="New disks arrive.", ago_s="1h")
        assert [one["text"] for one in await self.read("notices") if one["ago_s"] >= 3600] == ["New disks arrive."]

    async def check_maintenance_actions(self):
        setting = "raftstore.raft-log-gc-threshold"
        changed = await self.run_action("set-store-config", member="tikv0", setting=setting, value=70)
        assert await self.read("store-config", member="tikv0", match=setting) == {setting: 70}
        await self.undo(changed)
        assert await self.read("store-config", member="tikv0", match=setting) == {setting: 50}
        assert (await self.read("run-gc"))["age_s"] in range(900, 960)
        await self.run_action("compact", member="tikv0")
        await self.executor.cluster.request_etcd(
            "kv/put", {"key": etcd.encode_base64("/tool"), "value": etcd.encode_base64("v")}
        )
        assert await self.read("etcd-delete", key="/tool") == {"deleted": 1}
        assert (await self.read("etcd-compact"))["revision"]
        await self.run_action("etcd-defragment", member="pd2")
        assert await self.read("etcd-disarm") == []
        status = await self.read("etcd-status", member="pd2")
        assert status["db_size"] >= status["db_size_in_use"] > 0
        assert any(key.endswith("/timestamp") for key in status["versions"])
        async with aclosing(self.cluster.watch()) as changes:
            await anext(changes)
            await until_async(
                partial(self.has_history, "tikv0"), "metrics are recorded", timeout_s=WAIT_S, interval_s=0.1
            )

    async def has_history(self, member):
        answer = await self.executor.call("metric-history", {"member": member, "match": "tikv_raftstore_region_count"})
        self.done.add("metric-history")
        compared = await self.executor.call("compare-metrics", {"match": "tikv_raftstore_region_count"})
        self.done.add("compare-metrics")
        return (
            answer.value and answer.value["series"] and any(member in one for one in compared.value["series"].values())
        )

    async def check_job_actions(self):
        async with self.cluster.fault("job", "export"):
            await self.run_action("stop-job", job="export")

    async def check_set_data_dir(self):
        """Run and undo `set-data-dir`, using the old data directory left behind when tikv1 was replaced."""
        stopped = await self.run_action("stop", member="tikv1")
        (old,) = self.executor.cluster.deployment.directory.glob("data/tikv1.*")
        await self.undo(await self.run_action("set-data-dir", member="tikv1", path=str(old)))
        await self.undo(stopped)
        await self.wait_until_healthy()

    async def check_member_actions(self):
        assert (await self.read("stores"))["count"] == 3
        assert {one["member"] for one in (await self.regions())[0]["peers"]} == {"tikv0", "tikv1", "tikv2"}
        assert await self.read("clients") == {"jobs": []}
        assert (await self.read("host", member="tikv0"))["directories"][0]["files"]

        async def reaches_all():
            return all(one["reachable"] for one in (await self.read("ping", member="tikv0")).values())

        async def has_leader():
            return (await self.read("pd-members"))["leads_for_s"] is not None

        await until_async(reaches_all, "tikv0 can reach every member", timeout_s=WAIT_S, interval_s=0.1)
        await until_async(has_leader, "PD's leader is known", timeout_s=WAIT_S, interval_s=0.1)
        assert await self.read("metrics", member="tikv0", match="_seconds", window_s=0.1)
        assert await self.read("logs", member="tikv0")
        assert await self.read("metrics", member="tikv0", match="tikv_raftstore_region_count")
        for name in ("pause", "stop", "kill"):
            await self.wait_until_healthy()
            answer = await self.run_action(name, member="tikv1")
            await self.undo(answer)
            assert (await self.state())[2]["tikv1"] == "running"
        self.done |= {"start", "resume"}  # the undos above ran these two
        await self.wait_until_healthy()
        await self.run_action("restart", member="tikv1")
        await self.wait_until_healthy()
        await self.run_action("rolling-restart")
        await self.run_action("replace", member="tikv1")
        await self.check_set_data_dir()
        await self.run_action("scale", tikv=4)
        assert await self.read("add-stores", tikv=5) == ["tikv4"]
        store = await self.store_id("tikv0")
        await self.run_action("remove-store", member="tikv0")

        async def is_empty():
            return all(peer["store_id"] != store for one in await self.regions() for peer in one["peers"])

        async def is_forgotten():
            return (await self.executor.call("forget", {"member": "tikv0"})).outcome is Outcome.DONE

        await until_async(is_empty, "tikv0 has no replica", timeout_s=WAIT_S, interval_s=0.1)
        await until_async(is_forgotten, "tikv0 is a tombstone", timeout_s=WAIT_S, interval_s=0.1)
        self.done.add("forget")
        assert "tikv0" not in (await self.state())[2]


async def try_every_action(home, api_version, **binaries):
    storage = "{ api-version = 2, enable-ttl = true }" if api_version == 2 else "{}"
    topology = parse_topology(f"pd = 3\ntikv = 3\ntikv-config.storage = {storage}")
    async with (
        drillyard.cluster(home=home, topology=topology, timeout_s=WAIT_S, **binaries) as cluster,
        cluster.executor("all") as executor,
    ):
        tour = ActionExerciser(cluster, executor, api_version)
        rows = await tour.split_and_fill()
        await tour.check_transaction_actions()
        await tour.check_schedulers_and_settings()
        await tour.check_leader_transfers()
        await tour.check_disk_actions()
        await tour.check_pd_state_actions()
        await tour.check_maintenance_actions()
        await tour.check_host_actions()
        await tour.check_member_actions()
        await tour.check_job_actions()
        assert await cluster.scan(b"r", b"s") == rows
    assert tour.done == {action.name for action in available_actions()} - RECOVERIES
    assert tour.undone == {action.name for action in available_actions() if action.undo}
