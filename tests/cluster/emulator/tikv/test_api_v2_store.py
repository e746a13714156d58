"""Tests an API V2 store process: client version detection, TTL expiry and its data directory."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from tikv_cluster import Cluster

from drillyard.clients.tikv import RawClient
from drillyard.wire import kvrpcpb
from drillyard.wire.services import TIKV
from tests.support.fake_pd import FakePd
from tests.support.tikv_members import TikvProcess, call
from tests.support.waiting import until

V2 = kvrpcpb.APIVersion.V2


class KeyspaceProcess(TikvProcess):
    config = '\n[storage]\napi-version = 2\nenable-ttl = true\nttl-check-poll-interval = "200ms"\n'


@pytest.fixture(scope="module")
def store(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with FakePd() as pd:
        member = KeyspaceProcess(tmp_path_factory.mktemp("keyspaces") / "tikv0", pd.endpoints).start()
        try:
            until(lambda: pd.snapshot(lambda mind: mind.leader), "the region has a leader")
            yield Cluster(pd, [member])
        finally:
            member.kill()


def ask(store: Cluster, method: Any, request: Any) -> Any:
    place = store.place()
    request.context.MergeFrom(place.context())
    request.context.api_version = V2
    answer = call(place.address, method, request)
    assert not answer.HasField("region_error"), answer
    return answer


def commit(store: Cluster, key: bytes, value: bytes, start: int) -> None:
    prewrite = kvrpcpb.PrewriteRequest(
        mutations=[kvrpcpb.Mutation(key=key, value=value)], primary_lock=key, start_version=start, lock_ttl=3000
    )
    assert not ask(store, TIKV.KvPrewrite, prewrite).errors
    ended = kvrpcpb.CommitRequest(keys=[key], start_version=start, commit_version=start + 1)
    assert not ask(store, TIKV.KvCommit, ended).HasField("error")


def test_the_client_switches_to_api_v2(store: Cluster) -> None:
    async def scenario() -> None:
        client = RawClient([store.pd.endpoints], timeout_s=10)
        try:
            assert (await client.put(b"k", b"v")).is_ok
            assert (await client.get(b"k")).value == b"v"
            assert (await client.scan(b"a", b"", 9)).pairs == ((b"k", b"v"),)
            commit(store, b"x\0\0\0k", b"v", 1 << 41)
            assert (await client.delete_range(b"", b"")).is_ok
            assert (await client.scan(b"", b"", 9)).pairs == ()
            get = kvrpcpb.GetRequest(key=b"x\0\0\0k", version=1 << 42)
            assert ask(store, TIKV.KvGet, get).value == b"v"
            assert (await client.delete_transactional_data()).is_ok
            assert ask(store, TIKV.KvGet, get).not_found
        finally:
            client.close()

    asyncio.run(scenario())


def test_what_transactions_wrote_never_expires(store: Cluster) -> None:
    value = bytes(300)  # shares RawKV's column family, and its last bytes look like an old expiry time
    value = value[:-8] + (1).to_bytes(8, "big")
    commit(store, b"x\0\0\0long", value, 1 << 43)
    put = kvrpcpb.RawPutRequest(key=b"r\0\0\0short", value=b"v", ttl=1)
    assert not ask(store, TIKV.RawPut, put).error
    until(lambda: "expired pairs are deleted" in store.members[0].log_text, "expired keys are deleted")
    get = kvrpcpb.GetRequest(key=b"x\0\0\0long", version=1 << 44)
    assert ask(store, TIKV.KvGet, get).value == value


def test_data_of_one_version_is_not_read_as_another(store: Cluster, tmp_path: Path) -> None:
    commit(store, b"x\0\0\0kept", b"v", 1 << 45)
    member = store.members[0]
    member.kill()
    plain = TikvProcess(member.home, store.pd.endpoints).start()
    code, said = plain.ends()
    assert code == 1
    assert "unable to switch `storage.api_version` from V2 to V1" in said
