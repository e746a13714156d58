"""Test loading realistic PD and TiKV configuration files."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from drillyard.emulator.host import flags
from drillyard.emulator.host.config_files import LoadedConfig, load_config
from drillyard.emulator.host.flags import BadFlag, ConfigKey
from drillyard.emulator.pd import server as pd
from drillyard.emulator.tikv import configuration as tikv

KEYS = (
    ConfigKey("lease", 3, flags.positive(flags.parse_int)),
    ConfigKey("raftstore.raft-base-tick-interval", 1.0, flags.parse_duration),
    ConfigKey("server.labels", None, dict),
)
KNOWN = """# a comment
[]
text: name

[metric]
duration: interval
text: address
  job

[rocksdb]
any: tables
"""


def configured(tmp_path: Path, text: str | bytes) -> LoadedConfig:
    path, known = tmp_path / "member.toml", tmp_path / "known.txt"
    path.write_bytes(text if isinstance(text, bytes) else text.encode())
    known.write_text(KNOWN)
    return load_config(path, KEYS, known)


def test_valid_file_is_loaded(tmp_path: Path) -> None:
    text = """
lease = 2
name = "x"
metric.job = "j"
[raftstore]
raft-base-tick-interval = "100ms"
[server.labels]
zone = "z1"
[rocksdb.tables]
mine = 1
"""
    for written in (text.encode(), b"\xef\xbb\xbf" + text.encode(), text.replace("\n", "\r\n").encode()):
        file = configured(tmp_path, written)
        assert file.values == {
            "lease": 2,
            "raftstore.raft-base-tick-interval": 0.1,
            "server.labels": {"zone": "z1"},
        }
        assert file.without_effect == ("name", "metric.job", "rocksdb.tables.mine")
    assert configured(tmp_path, "") == LoadedConfig({"lease": 3, KEYS[1].name: 1.0, "server.labels": None})


def test_all_problems_are_named_with_their_lines(tmp_path: Path) -> None:
    text = """lease = 0
[metric]
interval = 15
"job" = 'fine'
[raftstore]
raft-base-tick-interval = "soon"
raft-base-tick = "1s"
inline = { deep = 1 }
"""
    with pytest.raises(BadFlag) as refused:
        configured(tmp_path, text)
    assert str(refused.value).removeprefix(f"invalid configuration: {tmp_path / 'member.toml'}: ").split("; ") == [
        "line 1: lease: 0 is invalid, expected a value greater than zero",
        "line 3: metric.interval: 15 is invalid, expected a duration such as 100ms, 1s or 1h30m",
        "line 6: raftstore.raft-base-tick-interval: 'soon' is invalid, expected a duration such as 100ms, 1s or 1h30m",
        "line 7: unknown key raftstore.raft-base-tick, did you mean raftstore.raft-base-tick-interval?",
        "line 8: unknown key raftstore.inline.deep",
    ]


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (b"lease = [", "the file must be TOML"),
        ("lease = 2".encode("utf-16"), "is in UTF-16; save it as UTF-8"),
        (b'name = "\xe4"', "byte 8 is not UTF-8; save the file as UTF-8"),
    ],
)
def test_files_that_cannot_be_read(tmp_path: Path, text: bytes, message: str) -> None:
    with pytest.raises(BadFlag) as refused:
        configured(tmp_path, text)
    assert message in str(refused.value)


def test_a_file_that_is_missing(tmp_path: Path) -> None:
    with pytest.raises(BadFlag, match=r"missing\.toml cannot be read: No such file or directory; check the path"):
        load_config(tmp_path / "missing.toml", KEYS)


TIKV_FILE = """
log-level = "info"
[log]
level = "warn"
format = "text"
[log.file]
filename = ""
max-size = 300
[memory]
enable-heap-profiling = true
[readpool.unified]
min-thread-count = 1
max-thread-count = 8
[readpool.storage]
use-unified-pool = true
[server]
addr = "127.0.0.1:20160"
grpc-concurrency = 5
labels = { zone = "z1", host = "h1" }
[storage]
data-dir = "/tmp/tikv"
scheduler-worker-pool-size = 4
[storage.block-cache]
capacity = "1GB"
[storage.io-rate-limit]
max-bytes-per-sec = "0MB"
[pd]
endpoints = ["127.0.0.1:2379", "127.0.0.1:2382"]
retry-max-count = 9223372036854775807
[raftstore]
capacity = "10GB"
raft-log-gc-tick-interval = "3s"
store-pool-size = 2
apply-pool-size = 2
[rocksdb]
max-open-files = 40960
[rocksdb.defaultcf]
compression-per-level = ["no", "no", "lz4", "lz4", "lz4", "zstd", "zstd"]
[rocksdb.defaultcf.titan]
min-blob-size = "32KB"
[raft-engine]
enable = true
dir = "./raft"
[security]
ca-path = ""
redact-info-log = false
[pessimistic-txn]
wait-for-lock-timeout = "2s"
pipelined = true
[gc]
enable-compaction-filter = true
"""


def test_typical_tikv_file(tmp_path: Path) -> None:
    path = tmp_path / "tikv.toml"
    path.write_text(TIKV_FILE)
    found = tikv.build_config([f"--config={path}", "--label=rack=r1", "--labels", "host=h2", "--metrics-addr=here:1"])
    assert found.labels == {"rack": "r1", "host": "h2"}  # flags override the file
    assert [endpoint.port for endpoint in found.pd] == [2379, 2382]
    assert found.log_level == "warn"
    assert (found.keys["raftstore.capacity"], found.wait_limits.timeout_s) == (10 << 30, 2.0)
    assert {"rocksdb.max-open-files", "readpool.unified.max-thread-count"} <= set(found.ignored_keys)
    assert not {"server.labels", "raftstore.capacity", "log.level"} & set(found.ignored_keys)


def test_typical_pd_file(tmp_path: Path) -> None:
    path = tmp_path / "pd.toml"
    path.write_text("""
lease = 3
tso-save-interval = "3s"
[security]
cacert-path = ""
[log]
level = "error"
[metric]
interval = "15s"
[schedule]
max-store-down-time = "20m"
leader-schedule-limit = 4
[replication]
max-replicas = 1
location-labels = ["zone", "host"]
[dashboard]
internal-proxy = false
""")
    options: Any = pd.parse_options([f"--config={path}"])
    assert (options.placing.max_replicas, options.log_level) == (1, "error")
    assert options.placing.location_labels == ("zone", "host")
    assert options.placing.max_store_down_time == 20 * 60 * 10**9
    assert "metric.interval" in options.without_effect


@pytest.mark.parametrize("server", [tikv.KNOWN_KEYS, pd.KNOWN_KEYS])
def test_the_tables_of_known_keys_can_be_read(tmp_path: Path, server: Path) -> None:
    (tmp_path / "empty.toml").write_text('security.redact-info-log = "no"')
    with pytest.raises(BadFlag, match="expected true or false"):
        load_config(tmp_path / "empty.toml", (), server)


def test_the_sample_can_be_used(tmp_path: Path) -> None:
    (tmp_path / "sample.toml").write_text(tikv.sample_config())
    found = tikv.build_config([f"--config={tmp_path / 'sample.toml'}", "--pd=127.0.0.1:2379"])
    assert found.ignored_keys == ()
    assert found.keys == tikv.build_config(["--pd=127.0.0.1:2379"]).keys


def test_tikv_uses_the_default_pd_address() -> None:
    assert [str(endpoint) for endpoint in tikv.build_config([]).pd] == ["127.0.0.1:2379"]


def test_tls_needs_all_of_its_files(tmp_path: Path) -> None:
    path = tmp_path / "tikv.toml"
    path.write_text('security.ca-path = "/ca.pem"')
    with pytest.raises(BadFlag, match="ca, cert and private key should be all configured"):
        tikv.build_config([f"--config={path}"])
    urls = ("--client-urls=https://127.0.0.1:2379", "--peer-urls=https://127.0.0.1:2380")
    with pytest.raises(BadFlag, match="needs a certificate"):
        pd.parse_options(urls)
    with pytest.raises(BadFlag, match="some URLs are http:// and some https://"):
        pd.parse_options(urls[:1])


@pytest.mark.parametrize(
    ("line", "down_s"), [("", 600), ("hibernate-regions = false", 20), ('peer-stale-state-check-interval = "25s"', 50)]
)
def test_a_peer_that_may_hibernate_is_down_only_after_two_checks(tmp_path, line, down_s):
    (tmp_path / "tikv.toml").write_text(f'[raftstore]\nmax-peer-down-duration = "20s"\n{line}')
    assert tikv.build_config([f"--config={tmp_path}/tikv.toml"]).settings.max_peer_down_s == down_s
