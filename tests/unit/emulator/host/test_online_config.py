"""Compare a store's /config with a recording from a real TiKV 8.1.0, and test online changes."""

from __future__ import annotations

import json
import lzma
from pathlib import Path
from typing import Any

import pytest

from drillyard.emulator.tikv.configuration import TikvConfig, build_config
from drillyard.emulator.tikv.online_config import ConfigChangeRejected, OnlineConfig
from tests.support.recordings import RECORDED

RECORDED_WITH = """
raftstore.raft-base-tick-interval = "100ms"
raftstore.raft-store-max-leader-lease = "900ms"
raftstore.pd-heartbeat-tick-interval = "1s"
raftstore.pd-store-heartbeat-tick-interval = "1s"
rocksdb.max-open-files = 256
raftdb.max-open-files = 256
storage.reserve-space = "0MB"
storage.data-dir = "HOME/data/tikv0"
log.file.filename = "HOME/logs/tikv0.log"
server.status-addr = "127.0.0.1:20180"
pd.endpoints = ["127.0.0.1:2379", "127.0.0.1:2381", "127.0.0.1:2383"]
"""
BY_MEMORY = {"memory-usage-limit", "storage.block-cache.capacity", "raft-engine.memory-limit"}
SHORTER_LOG = {"raftstore.raft-log-gc-count-limit", "raftstore.raft-log-gc-size-limit"}


def flat(table: dict[str, Any], prefix: str = "") -> dict[str, Any]:
    found: dict[str, Any] = {}
    for key, value in table.items():
        found |= flat(value, f"{prefix}{key}.") if isinstance(value, dict) and value else {prefix + key: value}
    return found


def test_config_has_the_same_keys_and_types_as_real_tikv(tmp_path: Path) -> None:
    (tmp_path / "tikv.toml").write_text(RECORDED_WITH)
    online = OnlineConfig(build_config([f"--config={tmp_path / 'tikv.toml'}"]), lambda changed: None)
    shown = flat(online.document(is_full=False))
    real = flat(json.loads(lzma.decompress((RECORDED / "config.json.xz").read_bytes())))
    assert [(name, type(value)) for name, value in shown.items()] == [(name, type(real[name])) for name in real]
    assert {name for name in real if shown[name] != real[name]} - BY_MEMORY == SHORTER_LOG


def test_a_change_is_applied_and_shown() -> None:
    applied: list[TikvConfig] = []
    online = OnlineConfig(build_config([]), applied.append)
    assert online.change({"raft_store.snap_gc_timeout": "90.5s", "log.level": "warning"}) == [
        "raftstore.snap-gc-timeout"
    ]
    assert online.change({"pessimistic-txn.pipelined": "false"}) == []
    assert [one.wait_limits.in_memory for one in applied] == [True, False]
    shown = flat(online.document(is_full=False))
    assert (shown["raftstore.snap-gc-timeout"], shown["log.level"]) == ("1m30s500ms", "warn")


@pytest.mark.parametrize(
    ("name", "text", "why"),
    [
        ("pd.retry-interval", "1s", "config pd can not be changed"),
        ("no.such", "1", "unexpect fields: no"),
        ("gc.batch-keys.more", "1", "unexpect fields: more"),
        ("gc.batch-keys", "-1", "failed to parse"),
        ("gc.ratio-threshold", "nan", "failed to parse"),
        ("raftstore.snap-gc-timeout", "9" * 400 + "s", "failed to parse"),
        ("gc.batch-keys", "0", "at least 1"),
        ("raftstore.raft-store-max-leader-lease", "9001ms", "at most 9"),
        ("coprocessor.region-split-size", "1GB", "at most coprocessor.region-max-size"),
    ],
    ids=lambda text: text[:40],
)
def test_a_refused_change_changes_nothing(name: str, text: str, why: str) -> None:
    online = OnlineConfig(build_config([]), lambda changed: pytest.fail("the rejected change was applied"))
    before = online.document(is_full=True)
    with pytest.raises(ConfigChangeRejected, match=why):
        online.change({"raftstore.raft-log-gc-threshold": "7", name: text})
    assert online.document(is_full=True) == before
