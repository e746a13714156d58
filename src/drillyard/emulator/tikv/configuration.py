"""Command-line flags and configuration file settings for the emulated tikv-server."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from drillyard.emulator.host import flags
from drillyard.emulator.host.config_files import LoadedConfig, load_config
from drillyard.emulator.host.flags import ConfigKey, Flag
from drillyard.emulator.host.logs import LEVELS
from drillyard.emulator.host.metrics import memory_quota
from drillyard.emulator.store.settings import StoreSettings
from drillyard.emulator.store.split_keys import SplitLimits
from drillyard.emulator.tikv.api_version import ApiVersion, resolve_api_version
from drillyard.emulator.tikv.heartbeats import HeartbeatIntervals
from drillyard.emulator.tikv.lock_waits import WaitLimits
from drillyard.emulator.tikv.pd_client import Endpoint, parse_endpoint
from drillyard.wire.tls import TlsFiles

Address = tuple[str, int]

KNOWN_KEYS = Path(__file__).with_name("known_keys.txt")
DEFAULT_ADDRESS = "127.0.0.1:20160"
DEFAULT_PD = "127.0.0.1:2379"


def _parse_endpoints(value: Any) -> tuple[Endpoint, ...]:
    return tuple(parse_endpoint(part) for part in str(value).split(",") if part)


def _parse_optional_address(value: Any) -> Address | None:
    return flags.parse_address(value) if value != "" else None


def _parse_labels(value: Any) -> dict[str, str]:
    if isinstance(value, dict):
        return {str(key): str(label) for key, label in value.items()}
    pairs = [part.partition("=") for part in str(value).split(",") if part]
    if not all(key and equals for key, equals, _ in pairs):
        raise ValueError("labels are written key=value,key=value")
    return {key: label for key, _, label in pairs}


FLAGS = (
    Flag("addr", None, flags.parse_address, "listen on this address", short="A"),
    Flag("advertise-addr", None, flags.parse_address, "the address that clients and other members use"),
    Flag("status-addr", None, flags.parse_address, "listen for HTTP on this address"),
    Flag("advertise-status-addr", None, flags.parse_address, "the HTTP address that other programs use"),
    Flag("data-dir", None, flags.parse_string, "the data directory", short="s", aliases=("store",)),
    Flag("capacity", None, flags.parse_size, "the store's capacity"),
    Flag(
        "pd-endpoints", None, _parse_endpoints, "comma-separated PD addresses", aliases=("pd", "pd-endpoint"), adds=True
    ),
    Flag("labels", None, _parse_labels, "store labels, as comma-separated key=value", aliases=("label",), adds=True),
    Flag("config", None, flags.parse_string, "path to a TOML configuration file", short="C"),
    Flag("config-check", False, None, "check the configuration and exit"),
    Flag("print-sample-config", False, None, "print the settings that have an effect, and exit"),
    Flag("metrics-addr", None, flags.parse_string, "accepted but ignored, as in TiKV"),
    Flag("log-file", None, flags.parse_string, "log to this file instead of stderr", short="f"),
    Flag("log-level", None, flags.one_of(*LEVELS), "the minimum level to log", short="L", aliases=("log",)),
    Flag("version", False, None, "print the version", short="V"),
    Flag("help", False, None, "print this help", short="h"),
)


def _parse_api_version(value: Any) -> int:
    number = flags.parse_int(value)
    if number not in (1, 2):
        raise ValueError("storage.api_version can only be set to 1 or 2")
    return number


_POSITIVE_COUNT = flags.positive(flags.parse_int)
_POSITIVE_DURATION = flags.positive(flags.parse_duration)

_POOL_KEYS = (  # these have an effect only if requests have a nominal cost
    ConfigKey("storage.scheduler-worker-pool-size", 2, _POSITIVE_COUNT),
    ConfigKey("storage.scheduler-pending-write-threshold", 100 << 20, flags.parse_size),
    ConfigKey("readpool.unified.max-thread-count", 4, _POSITIVE_COUNT),
    ConfigKey("readpool.unified.max-tasks-per-worker", 2000, _POSITIVE_COUNT),
)
KEYS = (
    ConfigKey("server.addr", None, _parse_optional_address),
    ConfigKey("server.advertise-addr", None, _parse_optional_address),
    ConfigKey("server.status-addr", None, _parse_optional_address),
    ConfigKey("server.advertise-status-addr", None, _parse_optional_address),
    ConfigKey("server.labels", None, _parse_labels),
    ConfigKey("server.snap-io-max-bytes-per-sec", 100 << 20, flags.parse_size),
    # TiKV does not have the table `emulator`.
    ConfigKey("emulator.nominal-region-size", 0, flags.parse_size),
    ConfigKey("emulator.nominal-request-cost", 0.0, flags.parse_duration),
    ConfigKey("emulator.nominal-cpu-cores", 2, _POSITIVE_COUNT),
    ConfigKey("emulator.memory-limit", 0, flags.parse_size),
    ConfigKey("emulator.ignored", None, lambda table: None),  # what a trial's operator has written to `emulator`
    ConfigKey(
        "pd.endpoints", None, lambda value: _parse_endpoints(",".join(value) if isinstance(value, list) else value)
    ),
    ConfigKey("log.level", None, flags.one_of(*LEVELS)),
    ConfigKey("log.file.filename", None, flags.parse_string),
    ConfigKey("storage.data-dir", None, flags.parse_string),
    ConfigKey("security.ca-path", "", flags.parse_string),
    ConfigKey("security.cert-path", "", flags.parse_string),
    ConfigKey("security.key-path", "", flags.parse_string),
    ConfigKey("storage.api-version", 1, _parse_api_version),
    ConfigKey("storage.enable-ttl", False, flags.parse_bool),
    ConfigKey("storage.ttl-check-poll-interval", 12 * 3600.0, _POSITIVE_DURATION),
    ConfigKey("storage.reserve-space", 64 << 20, flags.parse_size),
    ConfigKey("storage.block-cache.capacity", 4 << 20, flags.parse_size),
    ConfigKey("storage.flow-control.l0-files-threshold", 20, _POSITIVE_COUNT),
    *_POOL_KEYS,
    ConfigKey("rocksdb.rate-bytes-per-sec", 10 << 30, flags.parse_size),
    ConfigKey("rocksdb.defaultcf.write-buffer-size", 128 << 20, flags.positive(flags.parse_size)),
    ConfigKey("raft-engine.target-file-size", 128 << 20, flags.positive(flags.parse_size)),
    ConfigKey("quota.foreground-write-bandwidth", 0, flags.parse_size),
    ConfigKey("quota.max-delay-duration", 0.5, flags.parse_duration),
    ConfigKey("pessimistic-txn.wait-for-lock-timeout", 1.0, _POSITIVE_DURATION),
    ConfigKey("pessimistic-txn.wake-up-delay-duration", 0.02, flags.parse_duration),
    ConfigKey("pessimistic-txn.pipelined", True, flags.parse_bool),
    ConfigKey("pessimistic-txn.in-memory", True, flags.parse_bool),
    ConfigKey("raftstore.capacity", 0, flags.parse_size),
    ConfigKey("raftstore.raft-base-tick-interval", 1.0, _POSITIVE_DURATION),
    ConfigKey("raftstore.raft-heartbeat-ticks", 2, _POSITIVE_COUNT),
    ConfigKey("raftstore.raft-election-timeout-ticks", 10, _POSITIVE_COUNT),
    ConfigKey("raftstore.raft-store-max-leader-lease", 9.0, flags.parse_duration),
    ConfigKey("raftstore.raft-entry-max-size", 8 << 20, flags.positive(flags.parse_size)),
    ConfigKey("raftstore.raft-log-gc-tick-interval", 3.0, _POSITIVE_DURATION),
    ConfigKey("raftstore.raft-log-gc-threshold", 50, _POSITIVE_COUNT),
    ConfigKey("raftstore.raft-log-gc-count-limit", 16384, _POSITIVE_COUNT),
    ConfigKey("raftstore.raft-log-gc-size-limit", 16 << 20, flags.positive(flags.parse_size)),
    ConfigKey("raftstore.inspect-interval", 0.1, _POSITIVE_DURATION),
    ConfigKey("raftstore.hibernate-regions", True, flags.parse_bool),
    ConfigKey("raftstore.split-region-check-tick-interval", 10.0, _POSITIVE_DURATION),
    ConfigKey("raftstore.merge-check-tick-interval", 2.0, _POSITIVE_DURATION),
    ConfigKey("raftstore.merge-max-log-gap", 10, _POSITIVE_COUNT),
    ConfigKey("raftstore.peer-stale-state-check-interval", 300.0, _POSITIVE_DURATION),
    ConfigKey("raftstore.abnormal-leader-missing-duration", 600.0, _POSITIVE_DURATION),
    ConfigKey("resolved-ts.advance-ts-interval", 20.0, _POSITIVE_DURATION),
    ConfigKey("raftstore.max-leader-missing-duration", 7200.0, _POSITIVE_DURATION),
    ConfigKey("coprocessor.region-split-size", 96 << 20, flags.positive(flags.parse_size)),
    ConfigKey("coprocessor.region-max-size", None, flags.positive(flags.parse_size)),
    ConfigKey("coprocessor.region-split-keys", 960_000, _POSITIVE_COUNT),
    ConfigKey("coprocessor.region-max-keys", None, _POSITIVE_COUNT),
    ConfigKey("coprocessor.batch-split-limit", 10, _POSITIVE_COUNT),
    ConfigKey("raftstore.max-peer-down-duration", 600.0, _POSITIVE_DURATION),
    ConfigKey("raftstore.pd-heartbeat-tick-interval", 60.0, _POSITIVE_DURATION),
    ConfigKey("raftstore.pd-store-heartbeat-tick-interval", 10.0, _POSITIVE_DURATION),
)

DEFAULTS = {key.name: key.default for key in KEYS}

# Configuration keys that have an equivalent flag. The flag takes precedence.
FLAG_BY_KEY = {
    "server.addr": "addr",
    "server.advertise-addr": "advertise-addr",
    "server.status-addr": "status-addr",
    "server.advertise-status-addr": "advertise-status-addr",
    "server.labels": "labels",
    "pd.endpoints": "pd-endpoints",
    "raftstore.capacity": "capacity",
    "log.level": "log-level",
    "log.file.filename": "log-file",
    "storage.data-dir": "data-dir",
}


class TikvConfig(Struct, frozen=True):
    address: Address
    advertised: str
    status: Address | None
    status_advertised: str
    data_dir: str
    pd: tuple[Endpoint, ...]
    labels: dict[str, str]
    log_file: str | None
    log_level: str
    keys: dict[str, Any]
    others: Mapping[str, Any] = {}  # valid TiKV settings from the file that the emulator ignores

    @property
    def ignored_keys(self) -> tuple[str, ...]:
        return *self.others, *(name for name in self.inactive_keys if self.keys[name] != DEFAULTS[name])

    @property
    def inactive_keys(self) -> tuple[str, ...]:
        """The implemented settings that have no effect in this configuration."""
        return () if self.keys["emulator.nominal-request-cost"] else tuple(key.name for key in _POOL_KEYS)

    @property
    def settings(self) -> StoreSettings:
        keys = self.keys
        tick_s: float = keys["raftstore.raft-base-tick-interval"]
        defaults = StoreSettings()
        return StoreSettings(
            raft=replace(
                defaults.raft,
                election_ticks=keys["raftstore.raft-election-timeout-ticks"],
                heartbeat_ticks=keys["raftstore.raft-heartbeat-ticks"],
            ),
            tick_ms=max(1, round(tick_s * 1000)),
            max_peer_down_s=max(1, round(_peer_down_s(keys))),
            log_gc_ticks=max(1, round(keys["raftstore.raft-log-gc-tick-interval"] / tick_s)),
            log_gc_threshold=keys["raftstore.raft-log-gc-threshold"],
            log_gc_count_limit=keys["raftstore.raft-log-gc-count-limit"],
            log_gc_bytes_limit=keys["raftstore.raft-log-gc-size-limit"],
            max_entry_bytes=keys["raftstore.raft-entry-max-size"],
            max_lease_ms=round(keys["raftstore.raft-store-max-leader-lease"] * 1000),
            hibernate=keys["raftstore.hibernate-regions"],
            merge_log_gap=keys["raftstore.merge-max-log-gap"],
            merge_check_ticks=max(1, round(keys["raftstore.merge-check-tick-interval"] / tick_s)),
            leader_missing_ticks=max(1, round(keys["raftstore.max-leader-missing-duration"] / tick_s)),
            split=split_limits(keys),
        )

    @property
    def memory_quota(self) -> int:
        return int(self.keys["emulator.memory-limit"] or memory_quota())

    @property
    def tls(self) -> TlsFiles | None:
        paths = [self.keys[f"security.{name}-path"] for name in ("ca", "cert", "key")]
        return TlsFiles(*paths) if all(paths) else None

    @property
    def api_version(self) -> ApiVersion:
        return resolve_api_version(self.keys["storage.api-version"], has_ttl=self.keys["storage.enable-ttl"])

    @property
    def wait_limits(self) -> WaitLimits:
        return WaitLimits(
            self.keys["pessimistic-txn.wait-for-lock-timeout"],
            self.keys["pessimistic-txn.wake-up-delay-duration"],
            self.keys["pessimistic-txn.pipelined"] and self.keys["pessimistic-txn.in-memory"],
        )

    @property
    def heartbeat_intervals(self) -> HeartbeatIntervals:
        return HeartbeatIntervals(
            store_s=self.keys["raftstore.pd-store-heartbeat-tick-interval"],
            region_s=self.keys["raftstore.pd-heartbeat-tick-interval"],
        )


def build_config(arguments: list[str]) -> TikvConfig:
    """Build the configuration from the command line and the configuration file. Raises `flags.BadFlag`."""
    given = flags.parse_flags(FLAGS, arguments)
    file = load_config(given["config"], KEYS, KNOWN_KEYS) if given["config"] else LoadedConfig(DEFAULTS)
    keys = dict(file.values)
    for name, flag in FLAG_BY_KEY.items():
        if given[flag] is None:
            given[flag] = keys[name]
    try:
        validate_tick_settings(keys)
    except ValueError as error:
        flags.raise_bad_flag(str(error), "make the election timeout several times the heartbeat interval")
    if keys["storage.api-version"] == 2 and not keys["storage.enable-ttl"]:
        reason = "storage.enable_ttl must be true in API V2 because API V2 forces to enable TTL."
        flags.raise_bad_flag(reason, "set storage.enable-ttl = true, or storage.api-version = 1")
    if len({bool(keys[f"security.{name}-path"]) for name in ("ca", "cert", "key")}) > 1:
        reason = "ca, cert and private key should be all configured."
        flags.raise_bad_flag(reason, "set security.ca-path, security.cert-path and security.key-path, or none of them")
    keys["raftstore.capacity"] = given["capacity"]
    address = given["addr"] or flags.parse_address(DEFAULT_ADDRESS)
    status = given["status-addr"]
    return TikvConfig(
        address,
        format_address(given["advertise-addr"] or address),
        status,
        format_address(given["advertise-status-addr"] or status) if given["advertise-status-addr"] or status else "",
        given["data-dir"] or "./",
        given["pd-endpoints"] or _parse_endpoints(DEFAULT_PD),
        given["labels"] or {},
        given["log-file"] or None,
        given["log-level"] or "info",
        keys,
        file.others,
    )


def sample_config() -> str:
    """Return a sample configuration file with the default of every setting that the emulator implements."""
    lines = ["# The TiKV settings that this emulated store implements. Other TiKV settings are accepted but ignored."]
    table = ""
    for key in sorted(KEYS, key=lambda key: key.name.rpartition(".")):
        first, _, name = key.name.rpartition(".")
        if first != table:
            lines += ["", f"[{first}]"]
            table = first
        value = _format_toml_value(key.default)
        lines.append(f"{name} = {value}" if value else f"# {name} =")
    return "\n".join([*lines, ""])


def _format_toml_value(value: Any) -> str:
    if isinstance(value, bool):
        return str(value).lower()
    if isinstance(value, float):
        return f'"{round(value * 1000)}ms"'
    return "" if value is None else str(value)


def _peer_down_s(keys: Mapping[str, Any]) -> float:
    """Return the effective max-peer-down-duration.

    TiKV silently increases the configured value so that hibernating peers are not reported as down.
    """
    least_s = 2 * keys["raftstore.peer-stale-state-check-interval"] if keys["raftstore.hibernate-regions"] else 0.0
    return float(max(keys["raftstore.max-peer-down-duration"], least_s))


def split_limits(keys: Mapping[str, Any]) -> SplitLimits:
    """Return the region split limits. The maximum size and key count default to 1.5 times the split values."""
    size, count = keys["coprocessor.region-split-size"], keys["coprocessor.region-split-keys"]
    return SplitLimits(
        size,
        keys["coprocessor.region-max-size"] or size // 2 * 3,
        count,
        keys["coprocessor.region-max-keys"] or count // 2 * 3,
        keys["coprocessor.batch-split-limit"],
    )


def validate_tick_settings(keys: Mapping[str, Any]) -> None:
    if keys["raftstore.raft-heartbeat-ticks"] >= keys["raftstore.raft-election-timeout-ticks"]:
        raise ValueError("raftstore.raft-heartbeat-ticks is not below raftstore.raft-election-timeout-ticks")


def format_address(address: Address) -> str:
    host, port = address
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
