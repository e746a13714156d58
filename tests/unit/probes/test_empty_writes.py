"""Tests that a probe write stays inside its region, is valid for the API version, and touches only a probe key."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from drillyard.emulator.tikv.api_version import ApiVersion
from drillyard.probes.empty_writes import empty_write
from drillyard.wire import keys, services

NONCE = b"12345678"
BOUNDS = st.lists(st.lists(st.sampled_from(b"\0\1amrtx\xff"), max_size=6).map(bytes), min_size=2, max_size=2).map(
    sorted
)


@given(BOUNDS)
def test_api_v1_key_is_inside_region(bounds):
    start, end = bounds
    write = empty_write(start, end, NONCE, is_version_2=False)
    if write is None:
        assert end == start or end.startswith(start + b"\0")
        return
    assert start <= write[1].key
    assert not end or write[1].key < end
    assert write[1].key.endswith(NONCE)


@given(BOUNDS)
def test_api_v2_key_is_inside_region(bounds):
    start, end = (keys.encode(bound) if bound else b"" for bound in bounds)
    write = empty_write(start, end, NONCE, is_version_2=True)
    if write is None:
        return
    method, request = write
    if method is services.TIKV.RawDelete:
        first = last = request.key
        ApiVersion.V2.check_raw(request.context, "raw_delete", [first])
    else:
        first, last = request.start_key, request.end_key
        assert last == first + b"\0"
        ApiVersion.V2.check_transaction(request)
    assert first.endswith(NONCE)
    assert start <= keys.encode(first)
    assert not end or keys.encode(last) < end


@pytest.mark.parametrize(
    ("start", "end"),
    [
        (b"", b"r\0\0\0"),
        (b"r\0\0\0", b"r\0\0\1"),
        (b"r\0\0\1", b"x\0\0\0"),
        (b"x\0\0\0a", b"x\0\0\0b"),
        (b"x\0\0\1", b""),
    ],
)
def test_typical_api_v2_regions_can_be_probed(start, end):
    assert empty_write(start and keys.encode(start), end and keys.encode(end), NONCE, is_version_2=True)


@pytest.mark.parametrize("is_version_2", [False, True])
def test_long_start_key_gives_key_within_size_limit(is_version_2):
    start = b"r" + b"k" * 8180
    _, request = empty_write(keys.encode(start), keys.encode(b"s"), NONCE, is_version_2=is_version_2)
    assert len(request.key) < 4096
    assert (keys.encode(request.key) if is_version_2 else request.key) > keys.encode(start)
