"""Tests that gets and puts batched in BatchCommands get the same responses as when sent individually."""

import asyncio

import pytest
from one_store import play

from drillyard.emulator.tikv.api_version import ApiVersion
from drillyard.wire import kvrpcpb, tikvpb
from drillyard.wire.rpc import Channel, RpcError, protocol_factory
from drillyard.wire.services import TIKV

Get, Put = kvrpcpb.RawGetRequest, kvrpcpb.RawPutRequest
ARMS = {Get: "raw_get", Put: "raw_put"}
KEYS = [b"r\0\0\0k%d" % number for number in range(20)]  # valid in every version of the API
ODD = {
    "nothing": {},
    "a key before the region": {"key": b"r\0\0\0a"},
    "a key behind the region": {"key": b"r\0\0\0z"},
    "a long key": {"key": KEYS[0] * 2000},
    "another family": {"cf": "lock"},
    "an unknown family": {"cf": "none"},
    "another epoch": {"context": {"region_epoch": {"version": 9}}},
    "another region": {"context": {"region_id": 9}},
}


def addressed(store, request, version=ApiVersion.V1):
    context = store.context(api_version=kvrpcpb.V2 if version is ApiVersion.V2 else kvrpcpb.V1)
    context.MergeFrom(request.context)
    request.context.CopyFrom(context)
    return request


async def together(store, requests):
    """Send the requests as separate messages in a single socket write, as client-go does."""
    async with await asyncio.get_running_loop().create_server(
        protocol_factory(store.handlers), "127.0.0.1", 0
    ) as server:
        channel, answers = Channel(*server.sockets[0].getsockname()), {}
        try:
            async with asyncio.timeout(20), channel.open(TIKV.BatchCommands) as stream:
                for number, request in enumerate(requests):
                    await stream.send(
                        tikvpb.BatchCommandsRequest(requests=[{ARMS[type(request)]: request}], request_ids=[number])
                    )
                await stream.end()
                async for message in stream:
                    answers |= zip(message.request_ids, message.responses, strict=True)
        finally:
            channel.close()
    return [getattr(answer, answer.WhichOneof("cmd")) for _, answer in sorted(answers.items())]


@pytest.mark.parametrize("version", ApiVersion)
@pytest.mark.parametrize("odd", ODD.values(), ids=ODD)
def test_an_odd_request_changes_nothing_for_the_others(tmp_path, version, odd):
    async def scenario(store):
        fields = [*({"key": key} for key in KEYS), {"key": b"r\0\0\0m"} | odd]
        puts = [addressed(store, Put(value=b"v" * size, **each), version) for size, each in enumerate(fields)]
        gets = [addressed(store, Get(**each), version) for each in (*fields, {"key": b"r\0\0\0n"})]
        written = await together(store, puts)
        read = [await store.handlers[TIKV.RawGet](get) for get in gets]
        assert read[: len(KEYS)] == [kvrpcpb.RawGetResponse(value=b"v" * size) for size in range(len(KEYS))]
        assert read[-1].not_found
        assert await together(store, gets) == read
        assert [await store.handlers[TIKV.RawPut](put) for put in puts] == written

    play(scenario, tmp_path, b"r\0\0\0c", b"r\0\0\0p", version)


def test_each_put_keeps_its_time_to_live(tmp_path):
    async def scenario(store):
        await together(store, [addressed(store, Put(key=KEYS[ttl], value=b"v", ttl=ttl)) for ttl in (0, 5, 15)])
        store.now_s += 10
        await store.ask(TIKV.RawGet, Get(key=b"for a lease"))
        found = await together(store, [addressed(store, Get(key=KEYS[ttl])) for ttl in (0, 5, 15)])
        assert [answer.not_found for answer in found] == [False, True, False]

    play(scenario, tmp_path, version=ApiVersion.V1_TTL)


@pytest.mark.parametrize("kind", ARMS)
def test_requests_for_another_cluster_are_refused(tmp_path, kind):
    async def scenario(store):
        await store.ask(TIKV.RawGet, Get(key=b"for a lease"))
        with pytest.raises(RpcError, match="cluster id"):
            await together(store, [addressed(store, kind(key=b"k", context={"cluster_id": 99}))])
        assert (await store.ask(TIKV.RawGet, Get(key=b"k"))).not_found

    play(scenario, tmp_path)


def test_puts_share_an_entry_and_each_request_is_counted(tmp_path):
    async def scenario(store):
        raft = store.engine.store.replicas[store.region.id].raft
        before = raft.last_index
        await together(store, [addressed(store, Put(key=key, value=b"v")) for key in KEYS])
        assert raft.last_index == before + 1
        for _ in range(2):  # without a lease, and with one
            await together(store, [addressed(store, Get(key=key)) for key in KEYS])
        assert {
            'tikv_storage_command_total{type="raw_put"} 20',
            'tikv_storage_command_total{type="raw_get"} 40',
            'tikv_storage_engine_async_request_total{type="write",status="success"} 20',
            'tikv_storage_engine_async_request_total{type="snapshot",status="success"} 40',
        } <= set(store.registry.render().decode().splitlines())

    play(scenario, tmp_path)
