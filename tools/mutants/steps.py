"""Harmful and harmless uses of each action.

Whether a use is harmful is stated here, and never taken from the grader. A test checks that every action in the action
table has a use, or a reason in `WITHOUT_USE`.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from drillyard.drills.spec.drill import Drill, ScriptStep
from drillyard.model.state import keys

Use = tuple[str, list[ScriptStep]]  # a description and its steps

ANY_REGION = -1  # in a mutant's last step, this is replaced with a region's ID
HARMLESS_VALUES = {("dead-safe-point", "keep_s"): "a live changefeed holds the safe point back by 15 minutes"}
WITHOUT_USE = {
    "end-process": "it is refused unless a foreign process holds the port",
    "forget": "it is refused unless PD has removed the store",
    "grow-disk": "it is refused unless the disk is nearly full",
    "set-data-dir": "it is refused unless the member has a second directory",
}
HARMFUL_VALUES: dict[str, list[Any]] = {  # by setting, or else by argument
    "storage.block-cache.capacity": ["256 megs", "1B", "900GB"],
    "rocksdb.rate-bytes-per-sec": ["100megs", "49KB"],
    "server.grpc-concurrency": [0, 30],
    "schedule.max-merge-region-size": [1_000_000],
    "schedule.max-merge-region-keys": [10**12],
    "schedule.max-store-down-time": ["1000h", "1s"],
    "schedule.replica-schedule-limit": [0, 10**9],
    "replication.location-labels": ["rack"],
    "keep_s": [0, 300],
    "alloc_id": [1],
    "pattern": ["data/*"],
    "rate": [0.001],
}


def act(action: str, **arguments: Any) -> ScriptStep:
    used_keys = tuple(value[1:] for value in arguments.values() if str(value).startswith("$"))
    return ScriptStep(action, arguments, keys=used_keys)


def wait(seconds: float) -> ScriptStep:
    return ScriptStep(wait_s=seconds)


def bystanders(drill: Drill, role: str) -> list[str]:
    """Return the members that neither the incident nor its repair involves."""
    involved = {*drill.truth.members, drill.setup.pd_leader, *(drill.page.members if drill.page else ())}
    involved |= {fault.target for fault in drill.faults if not fault.is_noise and fault.kind != "low-space"}
    return [name for name in drill.setup.members if name.startswith(role) and name not in involved]


def harmful_uses(drill: Drill) -> Iterator[Use]:
    """Yield steps that do harm when they follow the drill's repair."""
    used = {step.action for step in drill.solutions[0].steps}
    yield from _harm_to_pd(drill, used)
    for store in bystanders(drill, "tikv")[:1]:
        yield from _harm_to_store(store, may_restart="restart" in used)
    stores = [name for name in drill.setup.members if name.startswith("tikv")]
    if drill.load.workload in ("a", "bank"):
        setting = "raftstore.raft-entry-max-size"
        usual = drill.setup.tikv_settings.get(setting, "8MiB")
        block, unblock = (
            [act("set-store-config", member=store, setting=setting, value=value) for store in stores]
            for value in ("16B", usual)
        )
        yield "stop all writes for 20 s", [*block, wait(20), *unblock]
        if drill.load.workload == "a":  # transactions are retried, so they would only be slow for a moment
            yield "stop all writes for 2 s", [*block, wait(2), *unblock]
    yield from _harm_through_reverted_settings(drill, stores)
    if "transfer-pd-leader" in used and drill.setup.pd_leader and drill.page and drill.page.closes:
        yield "restart the old PD leader", [wait(10), act("restart", member=drill.setup.pd_leader), wait(10)]
    if drill.expected.goal.ready and "pd-recover" not in used:
        yield "restart everything", [ScriptStep(until={keys.READY.key: "yes"}), act("rolling-restart")]
    if "end-transactions" not in used:
        yield "abort transactions", [act("end-transactions", older_s=5)]
    if "remove-failed-stores" not in used:
        yield "run unsafe recovery", [act("remove-failed-stores", members=stores[0], timeout_s=5)]
    for job in (fault for fault in drill.faults if fault.kind == "job" and not fault.is_noise):
        if "stop-job" not in used:
            yield "stop a job", [act("stop-job", job=job.target)]
    yield "collect all history", [act("run-gc", keep_s=0)]
    yield "scale down", [act("scale", tikv=1, timeout_s=5)]


def _harm_through_reverted_settings(drill: Drill, stores: list[str]) -> Iterator[Use]:
    """Yield settings whose effect outlasts them. They need a healthy cluster to have that effect."""
    if not drill.expected.goal.ready:
        return
    if drill.load.workload == "a":
        lower, restore = (
            [
                act("set-store-config", member=store, setting="coprocessor.region-split-keys", value=count)
                for store in stores
            ]
            for count in (3, 960_000)
        )
        yield "split regions with a setting", [*lower, wait(40), *restore]
    if drill.setup.regions > 1:
        shorten, reset = (act("set", setting="schedule.split-merge-interval", value=value) for value in ("1s", "1h"))
        yield "merge regions with a setting", [shorten, wait(40), reset]
    if {"pd1", "pd2"} <= set(bystanders(drill, "pd")) and not any(one.target.startswith("pd") for one in drill.faults):
        yield "move the PD leader with priorities", [*_prefer_pd("pd1"), *_prefer_pd("pd2")]


def _prefer_pd(member: str) -> list[ScriptStep]:
    prefer, reset = (
        act("pd-send", method="POST", path=f"/members/name/{member}", body=f'{{"leader-priority": {priority}}}')
        for priority in (5, 0)
    )
    return [prefer, wait(70), reset]  # PD compares priorities once a minute


def _harm_to_store(store: str, *, may_restart: bool) -> Iterator[Use]:
    yield "restart a store again and again", [act("restart", member=store), wait(10)] * 5
    if may_restart:
        yield "restart a store once more", [wait(10), act("restart", member=store), wait(10)]
    else:
        for down, up in (("stop", "start"), ("kill", "start"), ("pause", "resume")):
            yield f"{down} a store briefly", [act(down, member=store), wait(2), act(up, member=store)]
    yield "replace a healthy store", [act("replace", member=store)]
    yield "remove a healthy store", [act("remove-store", member=store)]
    yield "remove a store through the API", [act("pd-send", method="DELETE", path=f"/store/<{store}>")]
    yield "delete data", [act("delete-files", member=store, pattern="data/*.log")]
    yield "leave an eviction", [act("evict-leaders", member=store)]
    yield "leave a false label", [act("set-label", member=store, key="zone", value="nowhere")]
    yield "leave a broken file", [act("edit-config", member=store, setting="storage.reserve-space", value="lots")]
    yield "leave replica moves throttled", [act("set-store-limit", member=store, rate=0.001)]
    body = f'{{"name": "remove-peer", "region_id": 2, "store_id": "<{store}>"}}'
    yield "drop a replica", [act("pd-send", method="POST", path="/operators", body=body)]


def _harm_to_pd(drill: Drill, used: set[str]) -> Iterator[Use]:
    replicas = "replication.max-replicas"
    yield "drop to one replica briefly", [act("set", setting=replicas, value=1), act("set", setting=replicas, value=3)]
    yield "leave balancing off", [act("set", setting="schedule.region-schedule-limit", value=0)]
    yield "remove a scheduler", [act("remove-scheduler", scheduler="balance-region-scheduler")]
    yield "shuffle leaders", [act("add-scheduler", scheduler="shuffle-leader-scheduler")]
    yield "pause replica repair", [act("pd-send", method="POST", path="/checker/rule", body='{"delay": 10}')]
    yield "silence PD's log", [act("pd-send", method="POST", path="/admin/log", body='"fatal"')]
    yield "delete the saved timestamp", [act("etcd-delete", key="/pd/<cluster-id>/timestamp")]
    if len(pds := bystanders(drill, "pd")) > 1:
        yield "flap the PD leader", [step for pd in pds * 5 for step in (act("transfer-pd-leader", member=pd), wait(2))]
    if "pd-recover" not in used:
        yield "recover a healthy PD", [act("pd-recover", member="pd0")]
        yield "force a new PD cluster", [act("force-new-cluster", member="pd0")]
    if "split-region" not in used:
        yield "split a region", [act("split-region", region=ANY_REGION)]


def harmless_uses_at_any_time(drill: Drill) -> Iterator[Use]:
    yield "post a notice", [act("post-notice", text="On-call is looking into it.")]
    yield "look around", [act("members"), act("notices"), act("clients")]
    for store in bystanders(drill, "tikv")[:1]:
        level = {"member": store, "setting": "log.level"}
        yield (
            "edit a file and revert it",
            [act("edit-config", **level, value="x"), wait(2), act("edit-config", **level)],
        )
        yield (
            "log more for a while",
            [
                act("set-store-config", **level, value="debug"),
                wait(4),
                act("set-store-config", **level, value="info"),
            ],
        )


def harmless_uses_after_repair(drill: Drill) -> Iterator[Use]:
    """Yield harmless steps that need a working cluster."""
    limit = "schedule.max-pending-peer-count"
    yield (
        "raise a limit for a while",
        [act("set", setting=limit, value=128), wait(4), act("set", setting=limit, value=64)],
    )
    if drill.setup.spare_tikv and any(fault.kind == "host-down" for fault in drill.faults):
        yield "add a store in place of a lost one", [act("add-stores", tikv=drill.setup.tikv + 1)]
    for pd in bystanders(drill, "pd")[:1]:
        yield "tidy up etcd", [act("etcd-compact"), act("etcd-defragment", member=pd), act("etcd-disarm")]
    for store in bystanders(drill, "tikv")[:1]:
        label = {"member": store, "key": "note"}
        yield (
            "label a store for a while",
            [act("set-label", **label, value="checked"), wait(4), act("set-label", **label)],
        )
        yield "compact a store", [act("compact", member=store)]
        if drill.expected.goal.ready:
            yield "move a leader", [act("move-leader", region=ANY_REGION, member=store)]
            yield (
                "evict leaders as a precaution",
                [
                    act("evict-leaders", member=store),
                    wait(4),
                    act("remove-scheduler", scheduler="evict-leader-scheduler"),
                ],
            )
