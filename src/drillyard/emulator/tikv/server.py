"""Entry point of the emulated tikv-server.

    python -m drillyard.emulator.tikv.server --addr=127.0.0.1:20160 --pd=127.0.0.1:2379 --data-dir=DIR

Start-up follows the same order as in TiKV:

1. Open the storage and connect to PD.
2. Allocate a store ID, or check the identity on disk against PD's cluster ID.
3. If the cluster is not bootstrapped, persist the first region and submit it to PD.
4. Load all replicas and start listening.
5. Register with PD and start sending heartbeats.

The server exits with an explanation if its data belongs to another cluster, another store has its address, or the
storage cannot be opened. If PD is unreachable, the server keeps retrying.
"""

from __future__ import annotations

import contextlib
import sys
from collections.abc import Coroutine, Sequence
from typing import Any

from drillyard.emulator.host import flags, standard_host
from drillyard.emulator.host.diagnostics import lazy_diagnostics
from drillyard.emulator.host.disk_space_limit import DiskSpaceLimiter
from drillyard.emulator.host.logs import Logger, open_log
from drillyard.emulator.host.member import FatalServerError, ServerProcess, enable_tls, exit_process, run
from drillyard.emulator.host.peers import Transport
from drillyard.emulator.host.slow_syncs import SyncDelayController
from drillyard.emulator.host.storage import Batch, Storage, StorageFailed, StorageOpenError, StorageOptions
from drillyard.emulator.raft.types import RaftInvariantError
from drillyard.emulator.store.new_regions import first_region
from drillyard.emulator.store.region import Peer, Region
from drillyard.emulator.store.state import FAMILIES, Span
from drillyard.emulator.tikv.api_version import ApiVersion, resolve_api_version
from drillyard.emulator.tikv.concurrency import ConcurrencyManager
from drillyard.emulator.tikv.configuration import (
    FLAGS,
    Address,
    TikvConfig,
    build_config,
    format_address,
    sample_config,
)
from drillyard.emulator.tikv.deadlocks import DeadlockDetector
from drillyard.emulator.tikv.debug_requests import DebugRequests
from drillyard.emulator.tikv.disk_health import DiskHealth
from drillyard.emulator.tikv.engine import Engine, StoreIds
from drillyard.emulator.tikv.follower_reads import FollowerReads
from drillyard.emulator.tikv.forwarding import RequestForwarder
from drillyard.emulator.tikv.gc_worker import GarbageCollector
from drillyard.emulator.tikv.heartbeats import HeartbeatSender
from drillyard.emulator.tikv.lock_waits import LockWaitManager
from drillyard.emulator.tikv.nominal_data import NominalData
from drillyard.emulator.tikv.nominal_pools import REQUEST_COST, NominalPools
from drillyard.emulator.tikv.online_config import OnlineConfig
from drillyard.emulator.tikv.pd_client import PdClusterMismatch, PdLeaderClient, header_error
from drillyard.emulator.tikv.pd_metrics import register_pd_metrics
from drillyard.emulator.tikv.peer_validation import PeerValidator
from drillyard.emulator.tikv.raft_logging import StoreConnectionLog
from drillyard.emulator.tikv.raft_metrics import RaftMetrics, RegionMetrics
from drillyard.emulator.tikv.raw import RawKv
from drillyard.emulator.tikv.records import IDENTITY_KEY, data_range, pack_region
from drillyard.emulator.tikv.region_access import RegionAccess
from drillyard.emulator.tikv.resolved_ts import ResolvedTsWorker
from drillyard.emulator.tikv.service import RequestHandlers, TikvService
from drillyard.emulator.tikv.splitting import RegionSplitter
from drillyard.emulator.tikv.stale_reads import StaleReads
from drillyard.emulator.tikv.status import StatusServer
from drillyard.emulator.tikv.throttling import FlowControl, WriteQuota
from drillyard.emulator.tikv.transactions import TxnKv
from drillyard.emulator.tikv.ttl_sweeper import TtlSweeper
from drillyard.emulator.tikv.txn_metrics import TxnMetrics
from drillyard.emulator.version import EMULATED_VERSION, GIT_HASH, ON_DISK_FORMAT
from drillyard.system import environment
from drillyard.system.release import exit_on_release_mismatch
from drillyard.wire import controls, drillpb, metapb, pdpb, services
from drillyard.wire.rpc import Handlers


def unix_time_s() -> int:
    """Return the Unix time in whole seconds, which is the clock for TTL expiry."""
    return int(environment.now())


class TikvServer:
    """A running emulated store. Creates the store's components, connects them and serves until stopped."""

    def __init__(self, member: ServerProcess, configuration: TikvConfig) -> None:
        self._member = member
        self._log = member.log
        self._configuration = configuration
        self._started_at = int(environment.now())
        self._critical = member.metrics.counter("tikv_critical_error_total", "Fatal errors.", ("type",))
        for kind in ("storage", "raft"):
            self._critical.labels(kind)
        member.on_report = lambda: member.log.info(member.metrics.render().decode())

    async def run(self) -> None:
        configuration = self._configuration
        self._ensure_address_free(configuration.address)
        if configuration.status is not None:
            self._ensure_address_free(configuration.status)
        if configuration.tls is not None:
            self._member.context = enable_tls(configuration.tls, self._log)
        async with contextlib.AsyncExitStack() as stack:
            storage = self._open_storage()
            stack.callback(storage.close)
            self._member.controls.add(controls.SPACE, DiskSpaceLimiter(storage).handle_request)
            self._member.controls.add(controls.SYNCS, SyncDelayController(storage).handle_request)
            pd = PdLeaderClient(configuration.pd, self._log)
            pd.on_answer = register_pd_metrics(self._member.metrics)
            stack.callback(pd.close)
            await self._translate_fatal_errors(self._serve(stack, storage, pd))

    def _ensure_address_free(self, address: Address) -> None:
        """Raise `FatalServerError` if the address is in use. This check runs before the store contacts PD."""
        try:
            self._member.check_port_free(*address)
        except OSError as error:
            raise FatalServerError(
                f"cannot listen on {format_address(address)}: {error.strerror}",
                "stop the process that is using the address, or choose another with --addr or --status-addr",
            ) from error

    @staticmethod
    async def _translate_fatal_errors(work: Coroutine[Any, Any, None]) -> None:
        """Await `work`, and raise `FatalServerError` on a cluster ID mismatch or a storage failure."""
        try:
            await work
        except PdClusterMismatch as refused:
            raise FatalServerError(str(refused), "check --pd, or set --data-dir to an empty directory") from refused
        except StorageFailed as failed:
            raise FatalServerError(f"storage failed ({failed.cause.value}): {failed.reason}", failed.fix) from failed

    def _open_storage(self) -> Storage:
        keys = self._configuration.keys
        options = StorageOptions(
            low_water_bytes=keys["storage.reserve-space"],
            capacity_bytes=keys["raftstore.capacity"],
            # Raft Engine counts its two open log files at their full size.
            preallocated_bytes=2 * keys["raft-engine.target-file-size"],
            cache_bytes=keys["storage.block-cache.capacity"],
            has_statistics=True,
        )
        try:
            storage = self._member.open_storage(self._configuration.data_dir, "tikv", options)
        except StorageOpenError as refused:
            raise FatalServerError(refused.reason, refused.fix) from refused
        if storage.found_format != ON_DISK_FORMAT:
            self._log.info("data directory upgraded", from_format=storage.found_format, to_format=ON_DISK_FORMAT)
        storage.on_failure = self._on_fatal_error
        storage.on_slow_sync = self._log.warn_slow_sync
        return storage

    def _on_fatal_error(self, error: Exception) -> None:
        self._critical.labels("storage" if isinstance(error, StorageFailed) else "raft").inc()
        if isinstance(error, StorageFailed):
            self._member.fail(FatalServerError(f"storage failed ({error.cause.value}): {error.reason}", error.fix))
        elif isinstance(error, RaftInvariantError):
            self._member.fail(
                FatalServerError(
                    f"the replicas contradict each other: {error}", "delete this store in PD and start it empty"
                )
            )
        else:
            self._member.fail(error)

    async def _serve(self, stack: contextlib.AsyncExitStack, storage: Storage, pd: PdLeaderClient) -> None:
        configuration = self._configuration

        def start_background_task(work: Coroutine[Any, Any, None], name: str) -> None:
            stack.callback(self._member.spawn(self._translate_fatal_errors(work), name).cancel)

        disk = DiskHealth(storage, self._member.metrics, self._log)
        start_background_task(disk.watch_usage_forever(), "watching the disk")
        start_background_task(
            disk.update_slow_score_forever(lambda: self._configuration.keys["raftstore.inspect-interval"]), "slow score"
        )
        await pd.connect()
        identity = await self._load_or_create_identity(storage, pd)
        failures = self._member.metrics.counter(
            "tikv_server_report_failure_msg_total", "Messages that did not reach another store.", ("type", "store_id")
        )

        def on_store_unreachable(store_id: int) -> None:
            failures.labels("unreachable", store_id).inc()
            engine.report_unreachable(store_id)

        def resolve(store_id: int) -> Coroutine[Any, Any, str | None]:
            failures.labels("unreachable", store_id)  # export the series before the first failure
            return self._resolve_store_address(pd, store_id)

        transport = Transport(resolve, on_store_unreachable, self._log)
        transport.observer = StoreConnectionLog(self._log, identity.store_id)
        transport.set_identity(identity.cluster_id, identity.store_id)
        stack.push_async_callback(transport.close)
        engine = Engine(identity, storage, transport, configuration.settings, self._log)
        stack.callback(engine.stop)
        engine.on_broken = self._on_fatal_error
        engine.on_tick = self._member.lag.record
        await self._bootstrap(engine, pd)
        await self._load(engine)
        self._member.freeze_gc()
        splitting = RegionSplitter(pd, engine, self._log, configuration.api_version)
        splitting.check_s = lambda: self._configuration.keys["raftstore.split-region-check-tick-interval"]
        validation = PeerValidator(pd, engine, self._member.metrics, self._log)
        validation.check_s = lambda: self._configuration.keys["raftstore.peer-stale-state-check-interval"]
        validation.abnormal_s = lambda: self._configuration.keys["raftstore.abnormal-leader-missing-duration"]
        heartbeats = HeartbeatSender(pd, engine, splitting, configuration.heartbeat_intervals, self._log)
        regions = RegionMetrics(self._member.metrics, engine)
        splitting.on_measured, heartbeats.on_region = regions.record_size, regions.record_heartbeat
        heartbeats.on_step = regions.record_step
        deadlocks = DeadlockDetector(engine, transport, lambda: self._find_first_region_leader(pd))
        stack.callback(deadlocks.close)
        raft_metrics = RaftMetrics(self._member.metrics)
        raft_metrics.instrument_engine(engine)
        raft_metrics.overflows = lambda: transport.overflows
        access = RegionAccess(engine, raft_metrics)
        waits, txn_metrics = (
            LockWaitManager(access, deadlocks, configuration.wait_limits),
            TxnMetrics(self._member.metrics),
        )
        quota, flow = WriteQuota(self._member.metrics), FlowControl(storage)
        pools = NominalPools(self._member.metrics) if configuration.keys[REQUEST_COST] else None
        online = self._create_online_config(engine, heartbeats, waits, (quota, flow, engine.nominal, pools))
        storage.sync_wait_s = engine.nominal.sync_wait_s if engine.nominal.region_bytes else None
        concurrency = ConcurrencyManager(access, pd.latest_ts)
        followers = FollowerReads(engine, transport, access, concurrency)
        stack.callback(followers.close)
        stale = StaleReads(engine, access, followers, concurrency, pd.latest_ts)
        resolved = ResolvedTsWorker(engine, transport, pd, concurrency, self._log)
        stale.resolved_ts = resolved.for_replica
        version = configuration.api_version
        transactions = TxnKv(waits, concurrency, heartbeats.traffic, txn_metrics, version)
        transactions.quota, transactions.flow_control = quota, flow
        raw = RawKv(engine, access, heartbeats.traffic, unix_time_s if version.has_ttl else None, version)
        tools = DebugRequests(engine, access, waits, self._log)
        tools.slow_score = heartbeats.slow_score = disk.slow_score
        handlers = RequestHandlers(raw, transactions, splitting, stale, tools, pools)
        service = TikvService(handlers, engine, self._member.metrics)
        peers = {**transport.handlers(engine.receive_snapshot), **deadlocks.handlers()}
        reads = {**followers.handlers(), **stale.handlers(), **resolved.handlers()}
        status = StatusServer(engine, self._member, online, flow, pools)
        await self._listen(stack, engine, status, {**service.handlers(), **peers, **reads}, transport, storage)
        self._log.info("start raft store thread", store_id=identity.store_id)
        start_background_task(engine.tick_forever(), "ticks")
        await self._put_store(pd, identity.store_id)
        start_background_task(self._send_store_heartbeats(heartbeats, engine), "store heartbeats")
        start_background_task(heartbeats.report_regions_forever(), "region heartbeats")
        start_background_task(splitting.watch_forever(), "measuring")
        if version is ApiVersion.V2:
            start_background_task(splitting.split_at_keyspace_boundaries(), "splitting at keyspaces")
        start_background_task(validation.watch_forever(), "validating peers")
        if version.has_transactions:
            collector = GarbageCollector(engine, pd, transactions, self._log)
            collected = self._member.metrics.counter(
                "tikv_gcworker_gc_tasks_vec", "Regions whose old versions were dropped.", ("task",)
            )
            known = self._member.metrics.gauge("tikv_gcworker_autogc_safe_point", "The latest safe point from PD.")
            known.labels().read_from(lambda: collector.safe_point)
            collector.on_region = collected.labels("gc").inc
            start_background_task(collector.run_forever(), "garbage collection")
        start_background_task(pd.watch(), "watching PD")
        start_background_task(stale.run_forever(), "safe timestamps")
        start_background_task(
            resolved.run_forever(lambda: online.values["resolved-ts.advance-ts-interval"]), "resolved timestamp"
        )
        if version.has_ttl:
            sweep = TtlSweeper(
                engine, version, unix_time_s, lambda: online.values["storage.ttl-check-poll-interval"], self._log
            )
            start_background_task(sweep.run_forever(), "deleting expired keys")
        self._log.info("TiKV is ready to serve")
        await self._member.wait_until_stopped()

    async def _send_store_heartbeats(self, heartbeats: HeartbeatSender, engine: Engine) -> None:
        """Send store heartbeats, once the store is registered with PD. `StrictServer` overrides this."""
        await heartbeats.report_store_forever()

    async def _load(self, engine: Engine) -> None:
        read_s = 0.0
        with contextlib.suppress(OSError, ValueError):
            read_s = float((engine.storage.path / controls.SLOW_START_FILE).read_bytes())
        await engine.load(environment.random().randrange, read_s)  # randomises election timeouts

    def _create_online_config(
        self,
        engine: Engine,
        heartbeats: HeartbeatSender,
        waits: LockWaitManager,
        limits: Sequence[WriteQuota | FlowControl | NominalData | NominalPools | None],
    ) -> OnlineConfig:
        """Create the `OnlineConfig`, with a callback that passes each change to the store's components."""
        active = [limit for limit in limits if limit is not None]
        for limit in active:
            limit.configure(self._configuration.keys)

        def apply(changed: TikvConfig) -> None:
            for limit in active:
                limit.configure(changed.keys)
            engine.storage.resize_cache(changed.keys["storage.block-cache.capacity"])
            engine.reconfigure(changed.settings)
            heartbeats.periods = changed.heartbeat_intervals
            waits.limits = changed.wait_limits
            self._log.set_level(changed.log_level)
            self._configuration = changed

        return OnlineConfig(self._configuration, apply)

    # ---- store identity and registration ----

    async def _load_or_create_identity(self, storage: Storage, pd: PdLeaderClient) -> StoreIds:
        packed = storage.get(IDENTITY_KEY)
        if packed is not None:
            known = drillpb.StoreIdentity.FromString(packed)
            if known.cluster_id != pd.cluster_id:
                raise FatalServerError(
                    f"cluster ID mismatch, local {known.cluster_id} != remote {pd.cluster_id}",
                    "check --pd, or set --data-dir to an empty directory",
                )
            before = resolve_api_version(known.api_version, has_ttl=known.has_ttl)
            if before is not self._configuration.api_version:
                self._check_api_version_switch(before, storage)
                await self._persist_identity(storage, pd, known.store_id)
            return StoreIds(known.cluster_id, known.store_id)
        store_id = await self._alloc_id(pd)
        await self._persist_identity(storage, pd, store_id)
        self._log.info("alloc store id", store_id=store_id)
        return StoreIds(pd.cluster_id, store_id)

    async def _persist_identity(self, storage: Storage, pd: PdLeaderClient, store_id: int) -> None:
        version = self._configuration.api_version
        identity = drillpb.StoreIdentity(
            cluster_id=pd.cluster_id,
            store_id=store_id,
            has_ttl=version.has_ttl,
            api_version=2 if version is ApiVersion.V2 else 0,
        )
        batch = Batch()
        batch.put(IDENTITY_KEY, identity.SerializeToString())
        storage.write(batch)
        await storage.wait_durable()

    def _check_api_version_switch(self, before: ApiVersion, storage: Storage) -> None:
        """Raise `FatalServerError` if the store cannot switch from its previous API version to the configured one.

        The versions' data formats are incompatible, so only an empty store may switch, and only to or from V2.
        """
        now = self._configuration.api_version
        if ApiVersion.V2 not in (before, now):
            what = "enable ttl on a non-ttl" if now.has_ttl else "disable ttl on a ttl"
            raise FatalServerError(
                f"critical config check failed: can't {what} instance",
                "revert storage.enable-ttl, or set --data-dir to an empty directory",
            )
        for family in FAMILIES:
            if storage.scan(*data_range(Span(b"", b"", family)), 1):
                raise FatalServerError(
                    f"unable to switch `storage.api_version` from {before.value} to {now.value}: the store has data",
                    "revert storage.api-version, or set --data-dir to an empty directory",
                )

    async def _alloc_id(self, pd: PdLeaderClient) -> int:
        answer = await pd.call(services.PD.AllocID, pdpb.AllocIDRequest(header=pdpb.RequestHeader()))
        error = header_error(answer)
        if error is not None or not answer.id:
            raise FatalServerError(
                f"PD failed to allocate an ID: {error.message if error is not None else 'it returned 0'}"
            )
        return answer.id

    async def _bootstrap(self, engine: Engine, pd: PdLeaderClient) -> None:
        """Create the first region if the cluster is not bootstrapped yet. If several stores race, PD picks one."""
        region = engine.unconfirmed_first_region()
        if region is None:
            question = pdpb.IsBootstrappedRequest(header=pdpb.RequestHeader())
            if (await pd.call(services.PD.IsBootstrapped, question)).bootstrapped:
                return
            region_id, peer_id = await self._alloc_id(pd), await self._alloc_id(pd)
            region = first_region(region_id, Peer(peer_id, engine.identity.store_id))
            await engine.write_first_region(region)
        offer = pdpb.BootstrapRequest(
            header=pdpb.RequestHeader(),
            store=self._store_metadata(engine.identity.store_id),
            region=pack_region(region),
        )
        answer = await pd.call(services.PD.Bootstrap, offer)
        error = header_error(answer)
        if error is None:
            self._log.info("bootstrap cluster ok", cluster_id=pd.cluster_id, region_id=region.id)
            await engine.finish_bootstrap(region, taken=True)
            return
        if error.type != pdpb.ErrorType.ALREADY_BOOTSTRAPPED:
            raise FatalServerError(f"PD failed to bootstrap the cluster: {error.message}")
        taken = await self._is_first_region_in_pd(pd, region)
        self._log.info("cluster is already bootstrapped", cluster_id=pd.cluster_id, by_this_store=taken)
        await engine.finish_bootstrap(region, taken=taken)

    async def _is_first_region_in_pd(self, pd: PdLeaderClient, region: Region) -> bool:
        """True if PD has `region` as its first region, which means that an earlier bootstrap response was lost."""
        question = pdpb.GetRegionRequest(header=pdpb.RequestHeader(), region_key=b"")
        answer = await pd.call(services.PD.GetRegion, question)
        return bool(answer.region.id == region.id)

    def _store_metadata(self, store_id: int) -> metapb.Store:
        configuration = self._configuration
        return metapb.Store(
            id=store_id,
            address=configuration.advertised,
            peer_address=configuration.advertised,
            status_address=configuration.status_advertised,
            version=EMULATED_VERSION,
            git_hash=GIT_HASH,
            start_timestamp=self._started_at,
            deploy_path=standard_host.program_directory(),
            labels=[metapb.StoreLabel(key=key, value=value) for key, value in configuration.labels.items()],
        )

    async def _put_store(self, pd: PdLeaderClient, store_id: int) -> None:
        request = pdpb.PutStoreRequest(header=pdpb.RequestHeader(), store=self._store_metadata(store_id))
        answer = await pd.call(services.PD.PutStore, request)
        error = header_error(answer)
        if error is not None and error.type == pdpb.STORE_TOMBSTONE:
            raise FatalServerError(
                f"PD rejected this store: store {store_id} is a tombstone, it was removed from the cluster",
                "start it with an empty --data-dir, as a new store",
            )
        if error is not None:
            raise FatalServerError(
                f"PD rejected this store: {error.message}",
                "check its data path and its address; PD has another store there",
            )
        self._log.info("put store to PD", store_id=store_id, address=self._configuration.advertised)

    async def _resolve_store_address(self, pd: PdLeaderClient, store_id: int) -> str | None:
        request = pdpb.GetStoreRequest(header=pdpb.RequestHeader(), store_id=store_id)
        try:
            answer = await pd.call(services.PD.GetStore, request)
        except PdClusterMismatch:  # the heartbeat task gets the same error and stops the member
            return None
        if header_error(answer) is not None or answer.store.state == metapb.StoreState.Tombstone:
            return None
        return answer.store.peer_address or answer.store.address or None

    @staticmethod
    async def _find_first_region_leader(pd: PdLeaderClient) -> int:
        """Return the ID of the store that leads the first region, or 0 if PD does not know it."""
        request = pdpb.GetRegionRequest(header=pdpb.RequestHeader(), region_key=b"")
        with contextlib.suppress(PdClusterMismatch):  # the heartbeat task reports this error
            return (await pd.call(services.PD.GetRegion, request)).leader.store_id
        return 0

    # ---- listening ----

    async def _listen(
        self,
        stack: contextlib.AsyncExitStack,
        engine: Engine,
        status: StatusServer,
        handlers: Handlers,
        peers: Transport,
        storage: Storage,
    ) -> None:
        member, configuration = self._member, self._configuration
        forwarding = RequestForwarder()
        stack.callback(forwarding.close)
        raft = peers.receiver_factory(engine.deliver)
        late = lazy_diagnostics("tikv", self._log, storage)
        listener = await member.listen(
            *configuration.address, handlers, late=late, reroute=forwarding.handler, raft=raft
        )
        stack.push_async_callback(listener.close)
        self._log.info("listening on addr", addr=format_address(configuration.address))
        if configuration.status is not None:
            context = (
                enable_tls(configuration.tls, self._log, asks_client=False) if configuration.tls is not None else None
            )
            http = await member.listen(*configuration.status, {}, status.router(), context=context)
            stack.push_async_callback(http.close)


def log_start(log: Logger, configuration: TikvConfig) -> None:
    log.info("Welcome to TiKV")
    log.info("Release Version", version=EMULATED_VERSION)
    log.info("Edition", edition="emulated by drillyard, not for production")
    log.info("Git Commit Hash", hash=GIT_HASH)
    if configuration.ignored_keys:
        log.warn("settings without effect in an emulated TiKV", keys=",".join(configuration.ignored_keys))
    pd, pid = ",".join(map(str, configuration.pd)), environment.current().pid()
    log.info("using config", data_dir=configuration.data_dir, pd=pd, pid=pid)


def version_text() -> str:
    return f"TiKV\nRelease Version:   {EMULATED_VERSION}\nEdition:           Emulated\nGit Commit Hash:   {GIT_HASH}\n"


def main(arguments: list[str] | None = None, server: type[TikvServer] = TikvServer) -> int:
    arguments = sys.argv[1:] if arguments is None else arguments
    try:
        given = flags.parse_flags(FLAGS, arguments)
        if given["version"] or given["help"] or given["print-sample-config"]:
            usage = flags.format_usage("tikv-server", FLAGS)
            sys.stdout.write(version_text() if given["version"] else usage if given["help"] else sample_config())
            return 0
        configuration = build_config(arguments)
        if given["config-check"]:
            sys.stdout.write("".join(f"no effect here: {name}\n" for name in configuration.ignored_keys))
            sys.stdout.write("config check successful\n")
            return 0
    except flags.BadFlag as error:
        sys.stderr.write(f"{error}\n")
        return 2
    log = open_log(configuration.log_file, configuration.log_level)
    log_start(log, configuration)

    async def serve(member: ServerProcess) -> None:
        await server(member, configuration).run()

    return run(serve, log)


if __name__ == "__main__":
    exit_on_release_mismatch()
    exit_process(main())
