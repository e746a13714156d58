"""Tests store startup, crash recovery and fatal error messages."""

from __future__ import annotations

import signal
import socket
from pathlib import Path
from typing import Any

import pytest
from tikv_cluster import Cluster

from drillyard.wire import kvrpcpb
from drillyard.wire.services import TIKV
from tests.support.fake_pd import FakePd
from tests.support.ports import free_port
from tests.support.tikv_members import TikvProcess, call
from tests.support.waiting import until


def start_all(cluster: Cluster) -> None:
    for member in cluster.members:
        member.start()
    cluster.wait_replicated()


def put(cluster: Cluster, key: bytes, value: bytes) -> None:
    """Write a key through the current leader, retrying until it succeeds."""

    def attempt() -> bool:
        import grpc

        place = cluster.place()
        request = kvrpcpb.RawPutRequest(context=place.context(), key=key, value=value)
        try:
            answer = call(place.address, TIKV.RawPut, request, timeout_s=2)
        except grpc.RpcError:
            return False
        assert answer.error == ""
        return not answer.HasField("region_error")

    until(attempt, f"{key!r} is written")


def get(cluster: Cluster, key: bytes) -> bytes:
    def attempt() -> Any:
        import grpc

        place = cluster.place()
        try:
            answer = call(
                place.address, TIKV.RawGet, kvrpcpb.RawGetRequest(context=place.context(), key=key), timeout_s=2
            )
        except grpc.RpcError:
            return None
        return None if answer.HasField("region_error") else answer

    value: bytes = until(attempt, f"{key!r} is read").value
    return value


def test_all_killed_at_once_lose_nothing_that_was_acknowledged(fragile: Cluster) -> None:
    start_all(fragile)
    for number in range(50):
        put(fragile, b"k%d" % number, b"v%d" % number)
    for member in fragile.members:
        member.send(signal.SIGKILL)
    for member in fragile.members:
        member.kill()
    for member in fragile.members:
        member.start()
    for number in range(50):
        assert get(fragile, b"k%d" % number) == b"v%d" % number
    assert sorted(fragile.pd.snapshot(lambda mind: list(mind.stores))) == sorted(
        {peer.store_id for peer in fragile.place().region.peers}
    )


def test_stores_wait_for_pd(tmp_path: Path) -> None:
    port = free_port()
    member = TikvProcess(tmp_path / "tikv", f"127.0.0.1:{port}").start()
    try:
        until(lambda: "failed to connect to PD" in member.log_text, "the store logs that PD is unreachable")
        assert member.process is not None
        assert member.process.poll() is None
        member.send(signal.SIGTERM)
        assert member.ends()[0] == 0
    finally:
        member.kill()


# ---- fatal errors ----


def test_data_of_another_cluster(fragile: Cluster, tmp_path: Path) -> None:
    member = fragile.members[0].start()
    until(lambda: "ready to serve" in member.log_text, "the store is ready")
    member.kill()
    with FakePd(cluster_id=4712) as other:
        member.pd = other.endpoints
        code, said = member.start().ends()
    assert code == 1
    assert "cluster ID mismatch" in said
    assert "4711" in said
    assert "4712" in said


def test_pd_that_turns_into_another_cluster(fragile: Cluster) -> None:
    member = fragile.members[0].start()
    until(lambda: "ready to serve" in member.log_text, "the store is ready")

    def replace_cluster() -> None:
        fragile.pd.mind.cluster_id = 9999

    fragile.pd.do(replace_cluster)
    code, said = member.ends()
    assert code == 1
    assert "cluster" in said
    assert "9999" in said


def test_an_address_that_another_store_has(fragile: Cluster) -> None:
    first, second = fragile.members[:2]
    first.start()
    until(lambda: "ready to serve" in first.log_text, "the store is ready")
    second.extra = (f"--advertise-addr={first.address}",)
    code, said = second.start().ends()
    assert code == 1
    assert "duplicated store address" in said
    assert first.address in said


def test_a_port_that_is_taken(fragile: Cluster) -> None:
    member = fragile.members[0]
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        taken.listen()
        member.port = taken.getsockname()[1]
        code, said = member.start().ends()
    assert code == 1
    assert str(member.port) in said
    assert not fragile.pd.mind.stores


def test_a_directory_that_is_not_ours(fragile: Cluster) -> None:
    member = fragile.members[0]
    foreign = member.home / "data"
    foreign.mkdir(parents=True)
    (foreign / "precious.txt").write_text("do not touch")
    code, said = member.start().ends()
    assert code == 1
    assert str(foreign) in said
    assert [path.name for path in foreign.iterdir()] == ["precious.txt"]


@pytest.mark.parametrize(
    ("flag", "word"),
    [
        ("--nosuch=1", "--nosuch"),
        ("--addr=nowhere", "--addr"),
        ("--log-level=loud", "--log-level"),
        ("--labels=zone", "--labels"),
    ],
)
def test_flags_that_cannot_be_used(fragile: Cluster, flag: str, word: str) -> None:
    member = fragile.members[0]
    member.extra = (flag,)
    code, said = member.start().ends()
    assert code == 2
    assert word in said
