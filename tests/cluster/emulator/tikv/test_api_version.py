"""Tests which requests each API version accepts, and keyspaces in API V2."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
from one_store import OneStore, play

from drillyard.emulator.host.flags import BadFlag
from drillyard.emulator.tikv.api_version import ApiVersion, VersionMismatch
from drillyard.emulator.tikv.configuration import build_config
from drillyard.wire import kvrpcpb
from drillyard.wire.services import TIKV

V1, V1_TTL, V2 = kvrpcpb.APIVersion.V1, kvrpcpb.APIVersion.V1TTL, kvrpcpb.APIVersion.V2
SPACE = b"\0\0\7"
RAW, TXN = b"r" + SPACE, b"x" + SPACE


@pytest.mark.parametrize(
    ("store", "asked", "raw", "txn"),
    [
        (ApiVersion.V1, V1, True, True),
        (ApiVersion.V1, V1_TTL, False, False),
        (ApiVersion.V1, V2, False, False),
        (ApiVersion.V1_TTL, V1, True, False),
        (ApiVersion.V1_TTL, V1_TTL, False, False),
        (ApiVersion.V1_TTL, V2, False, False),
        (ApiVersion.V2, V1, False, True),  # TiDB's requests
        (ApiVersion.V2, V1_TTL, False, False),
        (ApiVersion.V2, V2, True, True),
    ],
)
def test_which_requests_a_store_takes(store: ApiVersion, asked: Any, raw: bool, txn: bool) -> None:
    context = kvrpcpb.Context(api_version=asked)
    key = TXN + b"k" if asked == V2 else b"tk"

    def is_taken(check: Any, *arguments: Any) -> bool:
        try:
            check(*arguments)
        except VersionMismatch as mismatch:
            return not str(mismatch).startswith("Api version in request does not match with TiKV storage")
        return True

    assert is_taken(store.check_raw, context, "raw_get", [RAW + b"k"]) is raw
    assert is_taken(store.check_transaction, kvrpcpb.GetRequest(context=context, key=key)) is txn


@pytest.mark.parametrize(
    ("asked", "request_", "text"),
    [
        (
            V2,
            kvrpcpb.GetRequest(key=b"rk"),
            "Key mode mismatched with the request mode, cmd: get, storage: V2, key: 726B000000000000F9",
        ),
        (
            V1,
            kvrpcpb.BatchGetRequest(keys=[b"tk", b"xk"]),
            "Key mode mismatched with the request mode, cmd: batch_get, storage: V2, key: 786B000000000000F9",
        ),
        (
            V2,
            kvrpcpb.ScanRequest(start_key=b"xa"),
            "Key mode mismatched with the request mode, cmd: scan, storage: V2, "
            'range: (Some("7861000000000000F9"), None)',
        ),
    ],
)
def test_keys_of_another_mode_are_refused(asked: Any, request_: Any, text: str) -> None:
    request_.context.api_version = asked
    with pytest.raises(VersionMismatch) as refused:
        ApiVersion.V2.check_transaction(request_)
    assert str(refused.value) == text


def test_ranges_of_transactions_are_checked_as_they_lie_on_disk() -> None:
    context = kvrpcpb.Context(api_version=V2)
    ApiVersion.V2.check_transaction(kvrpcpb.ScanRequest(context=context, start_key=b"xa", end_key=b"xz"))
    with pytest.raises(VersionMismatch):
        ApiVersion.V2.check_transaction(kvrpcpb.ScanRequest(context=context, start_key=b"xa", end_key=b"y"))
    # as sent by garbage collection
    whole_region = kvrpcpb.ScanLockRequest(context=context, start_key=b"", end_key=b"")
    ApiVersion.V2.check_transaction(whole_region)


def test_version_2_needs_expiries(tmp_path: Path) -> None:
    config = tmp_path / "tikv.toml"
    arguments = ["--pd-endpoints=127.0.0.1:2379", f"--config={config}"]
    config.write_text("[storage]\napi-version = 2\n")
    with pytest.raises(BadFlag, match="enable_ttl must be true in API V2"):
        build_config(arguments)
    config.write_text("[storage]\napi-version = 2\nenable-ttl = true\n")
    assert build_config(arguments).api_version is ApiVersion.V2


def test_ranges_end_in_their_mode() -> None:
    context = kvrpcpb.Context(api_version=V2)
    for end in (b"rz", b"s"):  # b"s" is the end of the whole RawKV key range
        ApiVersion.V2.check_raw(context, "raw_scan", ranges=[(b"ra", end)])
    for end in (b"", b"sa", b"x"):
        with pytest.raises(VersionMismatch, match="raw_scan"):
            ApiVersion.V2.check_raw(context, "raw_scan", ranges=[(b"ra", end)])


def test_raw_keys_of_a_keyspace(tmp_path: Path) -> None:
    async def scenario(store: OneStore) -> None:
        async def ask(method: Any, request: Any) -> Any:
            answer = await store.ask(method, request, api_version=V2)
            assert not answer.HasField("region_error")
            return answer

        names = [RAW + b"%d" % number for number in range(5)]
        pairs = [kvrpcpb.KvPair(key=key, value=b"v" + key[-1:]) for key in names]
        assert not (await ask(TIKV.RawBatchPut, kvrpcpb.RawBatchPutRequest(pairs=pairs, ttls=[0, 0, 9, 0, 0]))).error
        other = b"r\0\0\x08" + b"1"
        assert not (await ask(TIKV.RawPut, kvrpcpb.RawPutRequest(key=other, value=b"w"))).error

        assert (await ask(TIKV.RawGet, kvrpcpb.RawGetRequest(key=names[1]))).value == b"v1"
        assert (await ask(TIKV.RawGetKeyTTL, kvrpcpb.RawGetKeyTTLRequest(key=names[2]))).ttl == 9
        store.now_s += 9
        scan = kvrpcpb.RawScanRequest(start_key=RAW, end_key=b"r\0\0\x08", limit=9)
        assert [pair.key for pair in (await ask(TIKV.RawScan, scan)).kvs] == [*names[:2], *names[3:]]
        back = kvrpcpb.RawScanRequest(start_key=b"r\0\0\x08", end_key=RAW, limit=2, reverse=True)
        assert [pair.value for pair in (await ask(TIKV.RawScan, back)).kvs] == [b"v4", b"v3"]

        swap = kvrpcpb.RawCASRequest(key=names[0], previous_value=b"v0", value=b"new")
        assert (await ask(TIKV.RawCompareAndSwap, swap)).succeed
        assert (await ask(TIKV.RawGet, kvrpcpb.RawGetRequest(key=names[0]))).value == b"new"
        await ask(TIKV.RawDeleteRange, kvrpcpb.RawDeleteRangeRequest(start_key=RAW, end_key=b"r\0\0\x08"))
        every = kvrpcpb.RawScanRequest(start_key=b"r", end_key=b"s", limit=9)
        assert [pair.key for pair in (await ask(TIKV.RawScan, every)).kvs] == [other]

        named = await ask(TIKV.RawPut, kvrpcpb.RawPutRequest(key=names[0], cf="default"))
        assert named.error == "cf is deprecated in API V2, cf name: default"

    play(scenario, tmp_path, version=ApiVersion.V2)


def test_transactions_beside_raw_keys(tmp_path: Path) -> None:
    async def scenario(store: OneStore) -> None:
        start, commit = await store.latest_ts(), await store.latest_ts()
        value = b"long" * 100  # long values share RawKV's column family
        for version, key in ((V2, TXN + b"k"), (V1, b"t_k")):
            prewrite = kvrpcpb.PrewriteRequest(
                mutations=[kvrpcpb.Mutation(key=key, value=value)], primary_lock=key, start_version=start, lock_ttl=9
            )
            assert not (await store.ask(TIKV.KvPrewrite, prewrite, api_version=version)).errors
            ended = kvrpcpb.CommitRequest(keys=[key], start_version=start, commit_version=commit)
            assert not (await store.ask(TIKV.KvCommit, ended, api_version=version)).HasField("error")
            get = kvrpcpb.GetRequest(key=key, version=commit)
            assert (await store.ask(TIKV.KvGet, get, api_version=version)).value == value
        every = kvrpcpb.RawScanRequest(start_key=b"r", end_key=b"s", limit=9)
        assert not (await store.ask(TIKV.RawScan, every, api_version=V2)).kvs

    play(scenario, tmp_path, version=ApiVersion.V2)
