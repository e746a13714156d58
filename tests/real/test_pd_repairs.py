"""Tests that repairing a full etcd and running pd-recover work the same way on a real and an emulated PD."""

from __future__ import annotations

import asyncio
import base64
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from real_pd import executable

from drillyard.wire import metapb, pdpb
from drillyard.wire.rpc import Channel
from drillyard.wire.services import PD
from tests.support.pd_processes import CONFIG, EMULATED, PdProcesses
from tests.support.waiting import until

V1 = "/pd/api/v1"
NO_SPACE = "etcdserver: mvcc: database space exceeded"
MIB = 1 << 20
STORE = metapb.Store(id=1, address="127.0.0.1:1", version="8.1.0")
REGION = metapb.Region(id=2, region_epoch={"version": 1, "conf_ver": 1}, peers=[{"id": 3, "store_id": 1}])


@pytest.fixture(params=["real", "emulated"])
def pds(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[PdProcesses]:
    program = (str(executable("pd-server-81")),) if request.param == "real" else EMULATED
    with closing(PdProcesses(tmp_path, getattr(request.cls, "members", 1), program)) as servers:
        yield servers


def coded(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


def etcd(pds: PdProcesses, method: str, **body: object) -> Any:
    return pds.send(0, "POST", f"/v3/{method}", body)[1]


def cluster_id(pds: PdProcesses) -> int:
    return int(pds.told(0, f"{V1}/members")["header"]["cluster_id"])


def call(pds: PdProcesses, method: Any, **fields: object) -> Any:
    request = method.request(header=pdpb.RequestHeader(cluster_id=cluster_id(pds)), **fields)
    port = pds.client_ports[pds.wait_for_leader()]

    async def ask() -> Any:
        with closing(Channel("127.0.0.1", port)) as channel:
            return await channel.unary(method, request, timeout_s=20)

    return asyncio.run(ask())


def recover(pds: PdProcesses, *arguments: str) -> str:
    command = [str(executable("pd-recover")), "-endpoints", f"http://127.0.0.1:{pds.client_ports[0]}", *arguments]
    return subprocess.run(command, capture_output=True, text=True, timeout=30, check=True).stdout


def restart(pds: PdProcesses, **flags: str) -> None:
    pds.kill(0)
    pds.start(0, **flags)
    pds.wait_for_leader(60)


def test_a_full_database_is_repaired(pds: PdProcesses) -> None:
    (pds.home / "pd.toml").write_text(f'{CONFIG}quota-backend-bytes = "4MiB"\n')
    pds.start()
    assert pds.told(0, f"{V1}/config")["quota-backend-bytes"] == "4MiB"
    put = {"key": coded("/tool"), "value": coded("x" * 100_000)}
    until(lambda: pds.send(0, "POST", "/v3/kv/put", put)[0] == 429, "a write is rejected", timeout_s=60)
    until(lambda: pds.get(0, f"{V1}/leader")[0] == 503, "no leader")
    assert pds.get(0, "/health")[0] == 503
    assert etcd(pds, "kv/put", key=coded("small")) == {"error": NO_SPACE, "code": 8, "message": NO_SPACE}
    assert etcd(pds, "lease/grant", TTL=5)["error"] == NO_SPACE
    status = etcd(pds, "maintenance/status")
    alarm = {"memberID": status["header"]["member_id"], "alarm": "NOSPACE"}
    assert status["errors"] == [f"memberID:{alarm['memberID']} alarm:NOSPACE "]
    assert etcd(pds, "maintenance/alarm") == {"alarms": [alarm]}

    revision = etcd(pds, "kv/deleterange", key=put["key"])["header"]["revision"]
    etcd(pds, "kv/compaction", revision=revision, physical=True)
    assert int(etcd(pds, "maintenance/status")["dbSize"]) > 3 * MIB
    assert etcd(pds, "maintenance/defragment") == {}
    assert int(etcd(pds, "maintenance/status")["dbSize"]) < MIB
    assert etcd(pds, "maintenance/alarm", action="DEACTIVATE", alarm="NOSPACE") == {}
    assert pds.leader() is None
    assert etcd(pds, "maintenance/alarm", action="DEACTIVATE", **alarm) == {"alarms": [alarm]}
    pds.wait_for_leader()
    log = (pds.home / "pd0.log").read_text()
    for line in ("alarm raised", "save timestamp failed", f"ErrEtcdGrantLease]{NO_SPACE}", "alarm disarmed"):
        assert line in log


def test_pd_recover_gives_an_empty_pd_another_id(pds: PdProcesses) -> None:
    pds.start()
    fresh_id = cluster_id(pds)
    assert "recover success" in recover(pds, "-cluster-id", "77", "-alloc-id", "5000")
    assert "already bootstrapped" in recover(pds, "-cluster-id", "77", "-alloc-id", "9000")
    assert cluster_id(pds) == fresh_id
    restart(pds)
    assert cluster_id(pds) == 77
    assert call(pds, PD.IsBootstrapped).bootstrapped
    assert 5000 < call(pds, PD.AllocID).id < 9000
    assert not call(pds, PD.PutStore, store=STORE).header.HasField("error")
    assert pds.told(0, f"{V1}/stores")["count"] == 1
    assert '["init cluster id"] [cluster-id=77]' in (pds.home / "pd0.log").read_text()


class TestOneOfThree:
    members = 3

    def test_pd_recover_goes_on_from_an_old_member(self, pds: PdProcesses) -> None:
        pds.start()
        pds.wait_until_whole()
        old_id = cluster_id(pds)
        assert not call(pds, PD.Bootstrap, store=STORE, region=REGION).header.HasField("error")
        etcd(pds, "kv/put", key=coded("kept"))
        etcd(pds, "kv/put", key=coded("next"))  # a real member drops entries that it does not know are committed
        pds.kill(1, 2)
        restart(pds, force_new_cluster="true")
        assert pds.member_names(0) == ["pd0"]
        assert pds.told(0, f"{V1}/stores")["count"] == 1
        assert "recover success" in recover(pds, "-from-old-member")
        restart(pds)
        assert cluster_id(pds) == old_id
        assert call(pds, PD.AllocID).id > 100_000_000
        assert pds.told(0, f"{V1}/stores")["count"] == 0
        assert etcd(pds, "kv/range", key=coded("kept"))["count"] == "1"
        shutil.rmtree(pds.home / "pd1")
        pds.newcomers[1] = f"http://127.0.0.1:{pds.client_ports[0]}"
        pds.start(1)
        until(lambda: pds.member_names(1) == ["pd0", "pd1"], "a second member", timeout_s=60)
