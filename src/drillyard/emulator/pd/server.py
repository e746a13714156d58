"""Entry point of the emulated pd-server: parses flags and configuration, then runs a member until shutdown.

    python -m drillyard.emulator.pd.server --name=pd0 --data-dir=... --client-urls=http://127.0.0.1:2379 ...

Flags and configuration keys match the real server's. Unsupported flags are rejected, and PD configuration keys that
have no effect in the emulator are listed in a warning.

The `identity` module determines the member's ID. The scheduling logic is in `drillyard.emulator.placement`.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Mapping, Sequence
from functools import cache
from pathlib import Path
from typing import Any

from msgspec import Struct

from drillyard.emulator.host import flags
from drillyard.emulator.host.clock_offset import ClockOffset
from drillyard.emulator.host.config_files import LoadedConfig, load_config
from drillyard.emulator.host.diagnostics import lazy_diagnostics
from drillyard.emulator.host.flags import BadFlag, ConfigKey, Flag
from drillyard.emulator.host.http import ANY_HOST
from drillyard.emulator.host.logs import Logger, open_log
from drillyard.emulator.host.member import FatalServerError, ServerProcess, enable_tls, exit_process, run
from drillyard.emulator.host.peers import Transport
from drillyard.emulator.host.raft_codec import MalformedRecord
from drillyard.emulator.host.signals import PD_SIGNALS
from drillyard.emulator.host.slow_syncs import SyncDelayController
from drillyard.emulator.host.storage import Storage, StorageFailed, StorageOpenError, StorageOptions
from drillyard.emulator.pd.consensus import PdRaftConfig, PdRaftNode
from drillyard.emulator.pd.database import EtcdDatabase
from drillyard.emulator.pd.force_new_cluster import force_new_group
from drillyard.emulator.pd.grpc import PdService
from drillyard.emulator.pd.http import PdHttp
from drillyard.emulator.pd.identity import check_url, parse_initial_cluster, resolve_identity
from drillyard.emulator.pd.leadership import MemberContext, WallClock
from drillyard.emulator.pd.maintenance import CompactionSweeper
from drillyard.emulator.pd.member import MemberRefused, PdMember, PdMemberIdentity, split_url
from drillyard.emulator.pd.metrics import CallMetrics, PdMetrics, register_database_metrics
from drillyard.emulator.pd.proposals import ProposalForwarder
from drillyard.emulator.pd.raft_logging import PdConnectionLog
from drillyard.emulator.pd.services import lazy_services
from drillyard.emulator.placement.cluster import ClusterState
from drillyard.emulator.placement.config import (
    MAX_REQUEST_BYTES,
    QUOTA_BYTES,
    CurrentSettings,
    PdOptions,
    render_section,
    temporary_settings,
)
from drillyard.emulator.placement.config_schema import CONFIG_FIELDS, DEPRECATED, SettingRefused, find_section_error
from drillyard.emulator.placement.settings import SECOND_NS, SETTING_PARSERS, PlacementSettings, override_settings
from drillyard.emulator.raft.types import RaftOptions
from drillyard.emulator.version import EMULATED_VERSION, GIT_HASH
from drillyard.system import environment
from drillyard.system.release import exit_on_release_mismatch
from drillyard.wire.controls import CLOCK, SYNCS
from drillyard.wire.services import MEMBERS
from drillyard.wire.tls import TlsFiles

PROGRAM = "pd-server"
KNOWN_KEYS = Path(__file__).with_name("known_keys.txt")
DATA_LOSS_HINT = "keep the directory for the post-mortem, and rebuild the cluster from the healthy members"
HEARTBEATS_PER_ELECTION_TIMEOUT = 5  # heartbeats per election timeout, the same as in a region's Raft group
STORAGE = StorageOptions(memtable_bytes=4 << 20, cache_bytes=2 << 20, reserve_bytes=16 << 20)
MAX_FLOW_ROUND_DIGITS = 127  # PD's value for flow-round-by-digit when trace-region-flow is false
LOG_LEVELS = ("debug", "info", "warn", "error", "fatal")
FLAGS = (
    Flag("name", "", flags.parse_string, "human-readable name of this member"),
    Flag("data-dir", "", flags.parse_string, "path of the data directory (default ./default.NAME)"),
    Flag("client-urls", "http://127.0.0.1:2379", flags.parse_string, "URL to serve clients on"),
    Flag("advertise-client-urls", "", flags.parse_string, "URL that clients use (default: client-urls)"),
    Flag("peer-urls", "http://127.0.0.1:2380", flags.parse_string, "URL to serve the other members on"),
    Flag("advertise-peer-urls", "", flags.parse_string, "URL that the other members use (default: peer-urls)"),
    Flag("initial-cluster", "", flags.parse_string, "initial members: NAME=PEER-URL,... (default: only this member)"),
    Flag("join", "", flags.parse_string, "comma-separated client URLs of a running cluster to join"),
    Flag("force-new-cluster", False, None, "start a new single-member cluster from this member's data"),
    Flag("config", "", flags.parse_string, "path of a TOML configuration file"),
    Flag("config-check", False, None, "check the configuration and exit"),
    Flag("metrics-addr", "", flags.parse_string, "accepted for compatibility and ignored"),
    Flag("cacert", "", flags.parse_string, "path of the TLS CA certificate"),
    Flag("cert", "", flags.parse_string, "path of this member's certificate"),
    Flag("key", "", flags.parse_string, "path of the certificate's private key"),
    Flag("log-file", "", flags.parse_string, "path of the log file (default: stderr)"),
    Flag("L", None, flags.one_of(*LOG_LEVELS), "log level", short="L", aliases=("log-level",)),
    Flag("version", False, None, "print the version and exit", short="V"),
    Flag("help", False, None, "print this help and exit", short="h"),
)
KEYS = (
    ConfigKey("name", "", flags.parse_string),
    ConfigKey("data-dir", "", flags.parse_string),
    ConfigKey("client-urls", "", flags.parse_string),
    ConfigKey("advertise-client-urls", "", flags.parse_string),
    ConfigKey("peer-urls", "", flags.parse_string),
    ConfigKey("advertise-peer-urls", "", flags.parse_string),
    ConfigKey("initial-cluster", "", flags.parse_string),
    ConfigKey("join", "", flags.parse_string),
    ConfigKey("LeaderPriorityCheckInterval", 60.0, flags.positive(flags.parse_duration)),
    ConfigKey("initial-cluster-token", "pd-cluster", flags.parse_string),
    ConfigKey("lease", 3, flags.positive(flags.parse_int)),
    ConfigKey("max-request-bytes", 0, flags.parse_int),
    ConfigKey("quota-backend-bytes", QUOTA_BYTES, flags.parse_size),
    ConfigKey("tick-interval", 0.5, flags.positive(flags.parse_duration)),
    ConfigKey("election-interval", 3.0, flags.positive(flags.parse_duration)),
    ConfigKey("heartbeat-interval", 0.0, flags.parse_duration),
    ConfigKey("security.cacert-path", "", flags.parse_string),
    ConfigKey("security.cert-path", "", flags.parse_string),
    ConfigKey("security.key-path", "", flags.parse_string),
    ConfigKey("log.level", "info", flags.one_of(*LOG_LEVELS)),
    ConfigKey("log.file.filename", "", flags.parse_string),
    *(ConfigKey(name, None, read) for name, read in SETTING_PARSERS.items()),
    ConfigKey("keyspace.pre-alloc", (), flags.parse_string_list),
)


def parse_options(arguments: Sequence[str]) -> PdOptions | None:
    """Parse the command line and configuration file. Raises `BadFlag` if either is invalid.

    Returns None after handling `--help`, `--version` or `--config-check`.
    """
    given = flags.parse_flags(FLAGS, arguments)
    if given["help"]:
        sys.stdout.write(flags.format_usage(PROGRAM, FLAGS))
        return None
    if given["version"]:
        sys.stdout.write(f"Release Version: v{EMULATED_VERSION}\nEdition: Emulated\nGit Commit Hash: {GIT_HASH}\n")
        return None
    defaults = {key.name: key.default for key in KEYS}
    file = load_config(given["config"], KEYS, KNOWN_KEYS) if given["config"] else LoadedConfig(defaults)
    config = file.values | _translate_deprecated_keys(file)
    if given["config-check"]:
        sys.stdout.write("".join(f"no effect here: {name}\n" for name in file.without_effect))
        sys.stdout.write("config check successful\n")
        return None
    given_flags = {flag for argument in arguments if (flag := argument.lstrip("-").partition("=")[0])}

    def resolve_option(name: str) -> Any:
        """Return an option's value. An explicit flag overrides the file, and the file overrides the default."""
        return given[name] if name in given_flags or not config[name] else config[name]

    name = resolve_option("name") or f"pd-{os.uname().nodename}"
    client, peer = resolve_option("client-urls"), resolve_option("peer-urls")
    advertised_peer = resolve_option("advertise-peer-urls") or peer
    options = PdOptions(
        name=name,
        data_dir=resolve_option("data-dir") or f"default.{name}",
        client_urls=client,
        advertise_client_urls=resolve_option("advertise-client-urls") or client,
        peer_urls=peer,
        advertise_peer_urls=advertised_peer,
        initial_cluster=resolve_option("initial-cluster") or f"{name}={advertised_peer}",
        initial_cluster_token=config["initial-cluster-token"],
        cacert_path=given["cacert"] or config["security.cacert-path"],
        cert_path=given["cert"] or config["security.cert-path"],
        key_path=given["key"] or config["security.key-path"],
        log_file=given["log-file"] or config["log.file.filename"],
        log_level=given["L"] or config["log.level"],
        lease_s=config["lease"],
        tick_ns=round(config["tick-interval"] * SECOND_NS),
        election_ns=round(config["election-interval"] * SECOND_NS),
        heartbeat_ns=round(config["heartbeat-interval"] * SECOND_NS),
        placing=override_settings(
            PlacementSettings(), {name: config[name] for name in SETTING_PARSERS if config[name] is not None}
        ),
        keyspaces=config["keyspace.pre-alloc"],
        join=resolve_option("join"),
        force_new_cluster=given["force-new-cluster"],
        without_effect=file.without_effect,
        shown=_format_ignored_settings(file.others),
        max_request_bytes=max(0, config["max-request-bytes"]) or MAX_REQUEST_BYTES,
        quota_bytes=config["quota-backend-bytes"],
        priority_check_s=config["LeaderPriorityCheckInterval"],
    )
    if options.join and resolve_option("initial-cluster"):
        flags.raise_bad_flag("-initial-cluster and -join can not be provided at the same time", "use only one of them")
    _check_options(options)
    return options


def _translate_deprecated_keys(file: LoadedConfig) -> dict[str, Any]:
    """Translate deprecated `disable-*` keys to `enable-*` keys. Reject the file if the two forms of a key conflict."""
    found = {}
    for name in DEPRECATED:
        old, new = f"schedule.{name}", f"schedule.{name.replace('disable-', 'enable-')}"
        if old not in file.others or new not in SETTING_PARSERS:
            continue
        if file.values[new] == file.others[old]:
            flags.raise_bad_flag(f"config item {new} and {old}(deprecated) are conflict", f"remove {old}")
        found[new] = not file.others[old] if file.values[new] is None else file.values[new]
    return found


def _format_ignored_settings(others: Mapping[str, Any]) -> dict[str, Any]:
    """Format the configuration keys that the emulator ignores, so that GET /config can still report them."""
    shown = {}
    for name, value in others.items():
        if name.partition(".")[2] in (*DEPRECATED, "trace-region-flow"):
            continue
        item = CONFIG_FIELDS.get(name)
        if item is None:
            shown[name] = value
            continue
        if item.type == "flag":
            value = "true" if value else "false"
        elif item.type == "list":
            value = ",".join(value)
        try:
            shown[name] = item.parse(value)
        except SettingRefused as refused:
            flags.raise_bad_flag(f"{name}: {refused}", "correct it in the configuration file")
    if others.get("pd-server.trace-region-flow") is False:
        shown.setdefault("pd-server.flow-round-by-digit", MAX_FLOW_ROUND_DIGITS)
    return shown


def _check_sections(options: PdOptions) -> None:
    """Reject combinations of settings that real PD considers invalid."""
    settings = CurrentSettings(options, dict)
    urls = frozenset((options.advertise_client_urls,))
    for name in ("schedule", "replication", "pd-server", "keyspace"):
        if mistake := find_section_error(name, render_section(name, settings, ClusterState()), urls):
            flags.raise_bad_flag(f"invalid configuration: {mistake}", f"correct [{name}] in the configuration file")


def _check_options(options: PdOptions) -> None:
    _check_sections(options)
    for flag, url in (
        ("--client-urls", options.client_urls),
        ("--advertise-client-urls", options.advertise_client_urls),
        ("--peer-urls", options.peer_urls),
        ("--advertise-peer-urls", options.advertise_peer_urls),
    ):
        check_url(flag, url)
    for endpoint in options.join.split(",") if options.join else ():
        check_url("--join", endpoint)
    members = parse_initial_cluster(options.initial_cluster)
    _check_schemes(options, tuple(members.values()))
    if members.get(options.name) is None:
        flags.raise_bad_flag(
            f"--initial-cluster {options.initial_cluster} has no member {options.name}", "add it, or fix --name"
        )
    if members[options.name] != options.advertise_peer_urls:
        flags.raise_bad_flag(
            f"--initial-cluster has {options.name} at {members[options.name]}, but --advertise-peer-urls is "
            f"{options.advertise_peer_urls}",
            "use the same URL in both flags",
        )
    if options.election_ns < 2 * options.tick_ns:
        flags.raise_bad_flag("election-interval is shorter than two ticks", "make it five to ten times tick-interval")


def _check_schemes(options: PdOptions, members: Sequence[str]) -> None:
    """Check that all member URLs use the same scheme, and that certificates are configured for https."""
    own = (options.client_urls, options.advertise_client_urls, options.peer_urls, options.advertise_peer_urls)
    others = tuple(options.join.split(",")) if options.join else members
    if len({url.partition("://")[0] for url in (*own, *others)}) > 1:
        flags.raise_bad_flag("some URLs are http:// and some https://", "use https:// for all of them, or for none")
    if options.client_urls.startswith("https://") and not (
        options.cacert_path and options.cert_path and options.key_path
    ):
        flags.raise_bad_flag(
            f"--client-urls {options.client_urls} needs a certificate",
            "set security.cacert-path, cert-path and key-path in the config file, or pass --cacert, --cert and --key",
        )


def build_raft_config(options: PdOptions, identity: PdMemberIdentity) -> PdRaftConfig:
    election_ticks = max(2, options.election_ns // options.tick_ns)
    heartbeat_ticks = max(
        1, options.heartbeat_ns // options.tick_ns or election_ticks // HEARTBEATS_PER_ELECTION_TIMEOUT
    )
    is_first_founder = not identity.joined_to and next(iter(identity.first), 0) == identity.record.id
    return PdRaftConfig(
        member_id=identity.record.id,
        first_members=tuple(identity.first),
        is_first=options.force_new_cluster or is_first_founder,
        tick_s=options.tick_ns / SECOND_NS,
        options=RaftOptions(election_ticks=election_ticks, heartbeat_ticks=heartbeat_ticks),
    )


class PdServer(Struct, frozen=True):
    """Runs a PD server from startup to shutdown."""

    options: PdOptions
    log: Logger

    async def main(self, shell: ServerProcess) -> None:
        options, log = self.options, self.log
        if options.without_effect:
            log.warn("settings without effect in an emulated PD", keys=",".join(options.without_effect))
        log.info("Welcome to Placement Driver (PD)")
        log.info("PD", release_version=f"v{EMULATED_VERSION}", edition="Emulated", git_hash=GIT_HASH)
        log.info("PD config", name=options.name, initial_cluster=options.initial_cluster, data_dir=options.data_dir)
        if options.client_urls.startswith("https://"):
            shell.context = enable_tls(TlsFiles(options.cacert_path, options.cert_path, options.key_path), log)
        try:
            storage = shell.open_storage(options.data_dir, "pd", STORAGE)
        except StorageOpenError as refused:
            raise FatalServerError(refused.reason, refused.fix) from refused
        storage.on_failure = lambda error: shell.fail(_to_fatal_error(error))
        storage.on_slow_sync = log.warn_slow_sync
        shell.controls.add(SYNCS, SyncDelayController(storage).handle_request)
        try:
            await self._serve(shell, storage)
        except MalformedRecord as error:
            raise FatalServerError(f"{options.data_dir} is corrupted: {error}", DATA_LOSS_HINT) from error
        finally:
            storage.close()

    async def _serve(self, shell: ServerProcess, storage: Storage) -> None:
        options, log = self.options, self.log
        identity = await resolve_identity(options, storage, log)
        if options.force_new_cluster:
            force_new_group(storage, identity, log)
        consensus = PdRaftNode(build_raft_config(options, identity), storage, environment.random().randrange, log)
        consensus.on_broken = lambda error: shell.fail(
            FatalServerError(
                f"the data in {options.data_dir} is inconsistent with the rest of the cluster: {error}", DATA_LOSS_HINT
            )
        )
        settings = CurrentSettings(
            options, lambda: consensus.cluster.settings, lambda: temporary_settings(consensus.cluster)
        )
        database = EtcdDatabase(consensus, storage, options.quota_bytes, log)
        offset = ClockOffset(log)
        clock = WallClock(environment.now_ns, offset.offset_ns)
        member = PdMember(identity, consensus, database, MemberContext(settings, clock, log))
        offset.on_jump = member.on_clock_jump
        shell.controls.add(CLOCK, offset.handle_request)
        member.on_refused = lambda refused: shell.fail(FatalServerError(str(refused)))

        async def resolve(member_id: int) -> str | None:
            return member.peer_address(member_id)

        proposals, sweeper = ProposalForwarder(member), CompactionSweeper(consensus)
        member.on_applied += [database.check_quota, sweeper.schedule_sweep]
        transport = Transport(resolve, consensus.report_unreachable, log)
        transport.observer = PdConnectionLog(log, identity.record.id)
        member.on_contact = transport.retry_now
        peer_handlers = {
            **transport.handlers(consensus.deliver_snapshot),
            MEMBERS.Introduce: member.handle_introduction,
            **proposals.handlers(),
        }
        calls = CallMetrics(shell.metrics)
        client_handlers = calls.instrument({**PdService(member).handlers(), MEMBERS.Join: member.join})
        metrics = PdMetrics(member, shell.metrics)
        register_database_metrics(shell.metrics, database, options.quota_bytes)
        storage.on_sync, consensus.on_round_trip = metrics.synced, metrics.observe_round_trip
        consensus.on_tick = shell.lag.record
        http = PdHttp(member, shell.metrics, int(environment.now()), log)
        client_host, client_port = split_url(options.client_urls)
        peer_host, peer_port = split_url(options.peer_urls)
        is_everywhere = client_host in ("0.0.0.0", "::")  # noqa: S104
        hosts = (split_url(options.advertise_client_urls)[0], *([ANY_HOST] if is_everywhere else []))
        late = {**lazy_services(member, proposals, calls), **lazy_diagnostics("pd", log, storage)}
        etcd = cache(late["etcdserverpb.KV"])
        clients = await shell.listen(client_host, client_port, client_handlers, http.build_router(hosts, etcd), late)
        peers, raft = None, transport.receiver_factory(consensus.deliver)
        try:
            # A new founding member waits for a quorum before it starts Raft. Meanwhile it must respond to the other
            # members' Introduce requests.
            if consensus.is_new and not identity.joined_to:
                peers = await shell.listen(peer_host, peer_port, peer_handlers, raft=raft)
                await _wait_for_quorum(member)
            transport.set_identity(identity.group_id, identity.record.id)
            member.start(fresh_cluster_id=(int(environment.now()) << 32) + environment.random().getrandbits(32))
            consensus.start(transport)
            # A restarted member applies its own log before it starts listening to peers.
            peers = peers or await shell.listen(peer_host, peer_port, peer_handlers, raft=raft)
            shell.spawn(member.announce(), "greeting")
            log.info("server is started", client_urls=options.client_urls, peer_urls=options.peer_urls)
            await shell.wait_until_stopped()
        finally:
            await consensus.resign()
            member.close()
            http.close()
            proposals.close()
            await clients.close()
            if peers is not None:
                await peers.close()
            await transport.close()


async def _wait_for_quorum(member: PdMember) -> None:
    try:
        await member.wait_for_quorum()
    except MemberRefused as refused:
        raise FatalServerError(str(refused)) from refused


def _to_fatal_error(error: Exception) -> Exception:
    return FatalServerError(error.reason, error.fix) if isinstance(error, StorageFailed) else error


def main(arguments: Sequence[str] | None = None) -> int:
    try:
        options = parse_options(sys.argv[1:] if arguments is None else arguments)
    except BadFlag as error:
        sys.stderr.write(f"{PROGRAM}: {error}\n")
        return 2
    if options is None:
        return 0
    log = open_log(options.log_file or None, options.log_level)
    return run(PdServer(options, log).main, log, PD_SIGNALS)


if __name__ == "__main__":
    exit_on_release_mismatch()
    exit_process(main())
