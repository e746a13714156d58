"""Tests for the load summary that the `clients` action returns."""

from __future__ import annotations

import json
from pathlib import Path

from drillyard.clients import calls
from drillyard.load import progress_files
from drillyard.load.call_counts import RpcStats
from drillyard.load.summary import summarise_load

NOW = 10_000.0
NAMES = {"a:1": "tikv0", "b:1": "tikv1", "p:1": "pd0"}


def second(ago_s: int, *, is_cut: bool = False) -> list[dict]:
    stores, timestamps, at = RpcStats(), RpcStats(), NOW - ago_s
    stores.add("a:1", 0.002, None)
    stores.add("b:1", 0.002, calls.timeout_error("b:1", 1.0) if is_cut else None)
    timestamps.add("p:1", 0.05, None)
    return [
        {"kind": "calls", "at": at, "stores": stores.collect_and_reset(), "timestamps": timestamps.collect_and_reset()},
        {"kind": "second", "at": at, "operations": 5, "failed": int(is_cut), "p50_ms": 60.0, "p99_ms": 80.0},
    ]


def summary(cut: range) -> dict:
    lines = [line for ago_s in range(300, 0, -1) for line in second(ago_s, is_cut=ago_s in cut)]
    return summarise_load(progress_files.LoadProgress("bank", NOW - 300, True, lines), NAMES, NOW)


def test_failures_and_latencies_are_grouped_by_member() -> None:
    recent = summary(range(11))["last_30_s"]
    assert (recent["succeeded"], recent["failed"]) == (150, 10)
    assert recent["store_calls"]["tikv0"] == {"succeeded": 30, "failed": 0, "mean_ms": 2.0, "max_ms": 2.0}
    assert recent["store_calls"]["tikv1"]["failures"] == {"timed-out": 10}
    assert recent["timestamp_calls"]["pd0"]["mean_ms"] == 50.0


def test_a_short_interruption_is_seen_minutes_later() -> None:
    found = summary(range(200, 204))
    assert found["interruptions"] == [{"began_ago_s": 204, "lasted_s": 4, "failed": 4}]
    assert [one["failed"] for one in found["earlier"]] == [0, 0, 4, 0, 0]
    assert found["earlier"][2]["store_calls"]["failed"] == {"tikv1": 4}


def test_loads_of_other_clusters_do_not_count(tmp_path: Path) -> None:
    lines = b"".join(json.dumps(line).encode() + b"\n" for line in second(5))
    for first in (progress_files.header_line("old", 1, NOW - 9), progress_files.header_line("new", 2, NOW - 9), b""):
        progress_files.create_load_file(
            tmp_path, progress_files.file_prefix("name"), progress_files.SUFFIX
        ).write_bytes(first + lines + b'{"kind": "sec')
    (load,) = progress_files.read_loads(tmp_path, "name", 2)
    found = summarise_load(load, NAMES, NOW)
    assert (found["name"], found["state"], found["ended_ago_s"]) == ("new", "gone", 5)
    assert summarise_load(load, NAMES, NOW + 3600) is None
