"""Tests that stores log faults in the same format as a real TiKV 8.1.0, apart from its `thread_id` field."""

import asyncio
from contextlib import closing

from drillyard.clients.http import HttpClient
from drillyard.model.deployment import Operation
from drillyard.runtimes.local.controls import call_control_endpoint
from tests.support.log_forms import wait_for_forms
from tests.support.virtual_stores import on_virtual_stores
from tests.support.waiting import until_async

VOTE_FIELDS = '"msg type" term msg_index msg_term from vote log_index log_term raft_id region_id'
LEADER_KILLED = f"""
INFO "resolve store address ok" addr store_id
INFO "server: new connection with tikv endpoint" store_id addr
INFO "connection established" try_count msg_count cost addr store_id
ERROR "connection aborted" addr receiver_err sink_error store_id
ERROR "connection abort" addr store_id
INFO "broadcasting unreachable" unreachable_store_id store_id
INFO "starting a new election" term raft_id region_id
INFO "became pre-candidate at term N" term raft_id region_id
INFO "broadcasting vote request" to log_index log_term term type raft_id region_id
INFO "[logterm: N, index: N, vote: N] cast vote for N [logterm: N, index: N] at term N" {VOTE_FIELDS}
INFO "received votes response" term type approvals rejections from vote raft_id region_id
INFO "became candidate at term N" term raft_id region_id
INFO "received a message with higher term from N" "msg type" message_term term from raft_id region_id
INFO "became follower at term N" term raft_id region_id
INFO "became leader at term N" term raft_id region_id
"""
QUORUM_LOST = """
WARN "stepped down to follower since quorum is not active" raft_id region_id
WARN "leader missing longer than abnormal_leader_missing_duration" expect peer_id region_id
ERROR "wait connect timeout" addr store_id
"""
PD_LOST = """
ERROR "store heartbeat failed" err
INFO "connecting to PD endpoint" endpoints
ERROR "connect failed" error endpoints
WARN "failed to update PD client" error
"""
DISK = (
    'WARN "disk usage {0}->{1} (raft engine usage: Normal, kv engine usage: {1}), seperated raft mount=false, '
    'kv available=N, snap=N, kv=N, raft=N, capacity=N"'
)


def test_faults_are_logged_as_tikv_logs_them(tmp_path):
    async def steps(stores):
        await stores.start_all()
        first, others = stores.leader(), stores.followers()
        await stores.act(Operation.KILL, first)
        await wait_for_forms(lambda: stores.log_text(*others), LEADER_KILLED)

        await until_async(lambda: stores.leader() != first, "PD knows the new leader")
        last = await stores.member(stores.leader())
        await stores.act(Operation.KILL, next(name for name in others if name != last.name))
        stores.kill_pd(0, 1)
        for limit, *levels in (
            (60 << 20, "Normal", "AlmostFull"),
            (0, "AlmostFull", "AlreadyFull"),
            (None, "AlreadyFull", "Normal"),
        ):
            await call_control_endpoint(
                stores.plan.directory, last, "/drillyard/space", {"limit_bytes": limit, "ttl_s": 100}
            )
            if limit == 0:
                await asyncio.sleep(60)  # a changed limit counts from the next measurement
            await wait_for_forms(lambda: stores.log_text(last.name), DISK.format(*levels))
        await wait_for_forms(lambda: stores.log_text(last.name), QUORUM_LOST)
        await wait_for_forms(lambda: stores.log_text(last.name), PD_LOST)
        with closing(HttpClient(last.status_address)) as client:
            assert b"\ntikv_raftstore_leader_missing 1\n" in (await client.get("/metrics", timeout_s=20)).body

    config = {"raftstore.peer-stale-state-check-interval": "1s", "raftstore.abnormal-leader-missing-duration": "2s"}
    on_virtual_stores(tmp_path, steps, config)
