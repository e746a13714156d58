"""Faults in the logs of stores. The forms are those of a real TiKV 8.1.0, without its field `thread_id`."""

from __future__ import annotations

import json
import urllib.request
from pathlib import Path

import pytest
from tikv_cluster import Cluster

from drillyard.wire.controls import SECRET_FILE_VARIABLE, SECRET_HEADER
from tests.support.log_forms import wait_for_forms
from tests.support.tikv_members import TikvProcess
from tests.support.waiting import until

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


def ask(member: TikvProcess, path: str, put: object = None) -> str:
    url, body = f"http://127.0.0.1:{member.status_port}{path}", json.dumps(put).encode()
    request = urllib.request.Request(url, body, {SECRET_HEADER: "sesame"}, method="PUT") if put else url
    with urllib.request.urlopen(request, timeout=20) as answer:
        return str(answer.read().decode())


def test_faults_are_logged_as_tikv_logs_them(fragile: Cluster, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    (tmp_path / "secret").write_text("sesame")
    monkeypatch.setenv(SECRET_FILE_VARIABLE, str(tmp_path / "secret"))
    config = 'peer-stale-state-check-interval = "1s"\nabnormal-leader-missing-duration = "2s"'
    monkeypatch.setattr(TikvProcess, "config", config)
    for member in fragile.members:
        member.start()
    fragile.wait_replicated()
    first = fragile.member(fragile.place().leader.store_id)
    first.kill()
    others = [member for member in fragile.members if member is not first]
    wait_for_forms((member.log for member in others), LEADER_KILLED)

    until(lambda: fragile.place().address != first.address, "PD knows the new leader")
    last = fragile.member(fragile.place().leader.store_id)
    next(member for member in others if member is not last).kill()
    for index in range(2):
        fragile.pd.kill(index)
    for limit, *levels in (
        (60 << 20, "Normal", "AlmostFull"),
        (0, "AlmostFull", "AlreadyFull"),
        (None, "AlreadyFull", "Normal"),
    ):
        ask(last, "/drillyard/space", {"limit_bytes": limit, "ttl_s": 100})
        wait_for_forms([last.log], DISK.format(*levels))
    wait_for_forms([last.log], QUORUM_LOST)
    wait_for_forms([last.log], PD_LOST)
    assert "\ntikv_raftstore_leader_missing 1\n" in ask(last, "/metrics")
