"""`ClusterAccess`: the entry point to a cluster's runtime, PD API, key-value clients and observations.

Faults, actions, load generation, the watcher and operations all go through it. It connects lazily, so it is cheap to
create and also works for a cluster that is damaged or does not exist yet. Clients are imported lazily too, because
importing the RPC library takes a quarter of a second.
"""

from __future__ import annotations

import asyncio
import copy
from collections.abc import AsyncIterator, Collection
from contextlib import AsyncExitStack, asynccontextmanager, closing, suppress
from dataclasses import dataclass, field, replace
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING, Any

from drillyard.clients import calls
from drillyard.clients.calls import CallFailed
from drillyard.errors import NotAllowed, NotServed, WrongState
from drillyard.health.report import NullListener, ProgressListener, TimelineEntry
from drillyard.model.deployment import (
    BELONGS_TO_TIDB,
    HAS_TXN_DATA,
    TIDB_UNKNOWN,
    TXN_DATA_UNKNOWN,
    Deployment,
    TidbPresence,
    format_name_option,
)
from drillyard.model.member import DeployedMember
from drillyard.model.observation import Observation, ObservedStore, Probe, ProbeFailure, Reading, store_at
from drillyard.model.topology import Role
from drillyard.probes.processes import build_expected_state, process_readings
from drillyard.runtimes.cluster_ids import recorded_cluster_id
from drillyard.runtimes.contract import DiskControl, LinkControl, MemberRoute, ProcessControl, StrayProcesses
from drillyard.runtimes.dispatch import RuntimeDispatcher
from drillyard.runtimes.trial_lock import is_in_trial
from drillyard.system.waiting import Clock

if TYPE_CHECKING:
    from drillyard.clients.http import HttpClient, HttpClientResponse
    from drillyard.clients.pd_api import PdApi
    from drillyard.clients.tikv import RawClient
    from drillyard.clients.txn import TxnClient

REQUEST_TIMEOUT_S = 2.0  # default timeout for one request to a member
QUICK_S = 1.0
ETCD_TIMEOUT_S = 5.0
SEARCH_TIMEOUT_S = 10.0  # per request; one timeout would make a long search for transactional data fail
MAX_STORES_QUERIED = 3  # stores to try when reading the API version, which is the same on all of them


@dataclass(frozen=True, slots=True)
class OperationContext:
    """Shared context for operations: the runtimes of one Drillyard home directory, a clock and a progress listener."""

    runtime: RuntimeDispatcher
    clock: Clock
    listener: ProgressListener

    @classmethod
    def for_home(cls, home: Path | None = None, listener: ProgressListener | None = None) -> OperationContext:
        return cls(RuntimeDispatcher(home), Clock(), listener or NullListener())

    @property
    def home(self) -> Path:
        return self.runtime.home.root

    def open_cluster(self, name: str) -> ClusterAccess:
        """Return a `ClusterAccess` for the named cluster. Use it as an async context manager."""
        return ClusterAccess(self, name)


@dataclass(slots=True)
class _Connection:
    """Connection state shared between a `ClusterAccess` and the copies returned by its `without_progress` method."""

    deployment: Deployment | None = None
    reach: MemberRoute | None = None
    addresses: frozenset[str] = frozenset()  # the member addresses that `reach` covers
    opening: asyncio.Lock = field(default_factory=asyncio.Lock)
    opened: AsyncExitStack = field(default_factory=AsyncExitStack)
    http_clients: dict[str, HttpClient] = field(default_factory=dict)  # by address; they keep connections open

    def close_http_clients(self) -> None:
        while self.http_clients:
            self.http_clients.popitem()[1].close()


class ClusterAccess:
    """A lazily connected handle to one cluster. Use it as an async context manager."""

    def __init__(self, scope: OperationContext, name: str, connection: _Connection | None = None) -> None:
        self.scope = scope
        self.name = name
        self.runtime, self.clock, self.listener = scope.runtime, scope.clock, scope.listener
        self.home = scope.home
        self._connection = connection or _Connection()
        self._is_backstage = False
        self._retries_pd_requests = True

    async def __aenter__(self) -> ClusterAccess:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.disconnect()

    def without_progress(self) -> ClusterAccess:
        """Return a copy that shares this connection but reports no progress."""
        return ClusterAccess(replace(self.scope, listener=NullListener()), self.name, self._connection)

    def without_pd_retries(self) -> ClusterAccess:
        """Return a copy that shares this connection, and whose PD client fails instead of waiting for an election."""
        impatient = copy.copy(self)
        impatient._retries_pd_requests = False
        return impatient

    def backstage(self) -> ClusterAccess:
        """Return a copy that shares this connection and sees the cluster as it is, even during a trial."""
        backstage = ClusterAccess(self.scope, self.name, self._connection)
        backstage._is_backstage = True
        return backstage

    @property
    def has_operator_view(self) -> bool:
        """True if a trial is running, so that what is read must pass through `operations.operator_view`."""
        deployment = self._connection.deployment
        return not self._is_backstage and deployment is not None and is_in_trial(deployment.directory)

    def notify(self, text: str, member: str = "") -> TimelineEntry:
        """Report progress to the listener."""
        entry = TimelineEntry(self.clock.now(), text, member)
        self.listener.hear(entry)
        return entry

    # ---- Cluster state, as reported by the runtime ----

    async def refresh(self) -> Deployment:
        """Fetch and cache the cluster's current state. Raises NoSuchDeployment if the cluster does not exist."""
        self.update(await self.runtime.deployment(self.name))
        return self.deployment

    def update(self, deployment: Deployment) -> None:
        """Cache a state that the caller has just received from the runtime, which saves a `refresh`."""
        before, self._connection.deployment = self._connection.deployment, deployment
        if before is not None and before.members != deployment.members:
            self._connection.close_http_clients()  # connections to a removed container can hang
        if self._connection.reach is not None:
            self._connection.reach.refresh(deployment)

    async def require_running(self) -> Deployment:
        """Like `refresh`, but raises WrongState if the cluster is down."""
        if not (await self.refresh()).is_up:
            raise WrongState(
                f"cluster {self.name!r} is down", f"start it with `drillyard up{format_name_option(self.name)}`"
            )
        return self.deployment

    @property
    def deployment(self) -> Deployment:
        """The cluster's state as of the last `refresh`."""
        assert self._connection.deployment is not None, "call refresh() first"
        return self._connection.deployment

    def member(self, name: str) -> DeployedMember:
        """Return the member's state as of the last `refresh`. Raises NoSuchMember for an unknown name."""
        return self.deployment.member(name)

    def require_write_permission(self) -> None:
        """Raise NotAllowed unless transactional writes are permitted, as of the last `refresh`."""
        self._check_permission(self.deployment.may_write, "writes are not allowed", "--allow-writes")

    def require_action_permission(self) -> None:
        """Raise NotAllowed unless administrative changes are permitted, as of the last `refresh`."""
        self._check_permission(self.deployment.may_act, "changes are not allowed", "--allow-actions")

    async def require_raw_write_permission(self) -> None:
        """Raise NotAllowed unless RawKV writes are permitted, as of the last `refresh`.

        Raw writes can damage a cluster with transactional data. TiDB is checked first, so that the error does not
        suggest `--allow-writes` when the option would not help. Raises NotServed if the kind of data is unknown.
        """
        is_tidb = self.deployment.tidb is TidbPresence.PRESENT and not self.deployment.is_foreign
        if is_tidb and (version := await self._api_version()) != 2:  # version 2 has a separate keyspace for raw keys
            unless = "" if version else " (they are safe with API version 2, but no store reported its version)"
            raise NotAllowed(
                f"raw writes to {self.name!r} are refused: {BELONGS_TO_TIDB}, and raw keys can become region "
                f"boundaries that its clients cannot decode{unless}",
                "write through TiDB, or use a separate cluster for raw keys",
            )
        self.require_write_permission()
        self._check_tidb_known("writes are not allowed")
        has_txn_data = await self._has_txn_data()
        if has_txn_data:
            raise NotAllowed(
                f"raw writes to {self.name!r} are refused: {HAS_TXN_DATA}, and on API version 1 raw keys can become "
                "region boundaries that its clients cannot decode",
                "use a separate cluster for raw keys",
            )
        if has_txn_data is None:
            fix = f"run `drillyard verify{format_name_option(self.name)}` to find the cause"
            raise NotServed(f"writes are not allowed: {TXN_DATA_UNKNOWN}", fix)

    async def _has_txn_data(self) -> bool | None:
        """Search the whole cluster if the runtime's limited search has no result yet."""
        deployment = self.deployment
        if deployment.has_txn_data is not None:
            return deployment.has_txn_data
        from drillyard.clients.txn_search import TxnSearch, TxnSearchClient

        await self.connect()
        self.notify("searching all regions for transactional data")
        members = (member.addresses for member in deployment.members)
        with closing(
            TxnSearchClient(deployment.pd_endpoints, self.cluster_id, members, self.resolve_address, SEARCH_TIMEOUT_S)
        ) as client:
            return await TxnSearch().finish(client)

    def require_gc_permission(self) -> None:
        """Raise NotAllowed unless the GC safe point may be advanced, as of the last `refresh`.

        Raises NotServed if it is unknown whether the cluster belongs to TiDB.
        """
        if self.deployment.tidb is TidbPresence.PRESENT:
            raise NotAllowed(
                f"garbage collection on {self.name!r} is refused: {BELONGS_TO_TIDB}, and moving its GC safe point "
                "can make running queries miss rows",
                "leave it to TiDB; to keep fewer old versions, lower its variable tidb_gc_life_time",
            )
        self.require_action_permission()
        self._check_tidb_known("garbage collection is not allowed")

    def _check_tidb_known(self, refusal: str) -> None:
        if self.deployment.tidb is TidbPresence.UNKNOWN:
            fix = (
                f"run `drillyard verify{format_name_option(self.name)}`, and try again once PD responds to POST "
                "/v3/kv/range"
            )
            raise NotServed(f"{refusal}: {TIDB_UNKNOWN}", fix)

    async def _api_version(self) -> object:
        """Return the stores' `storage.api-version`, or None if no queried store reports it."""
        from drillyard.clients import response_parsing

        for store in [member for member in self.deployment.members_with_role(Role.TIKV) if member.running][
            :MAX_STORES_QUERIED
        ]:
            with suppress(CallFailed):
                return response_parsing.required_field(
                    (await self.ask(store, "GET", "/config")).json_or_raise(), "storage", "api-version"
                )
        return None

    def _check_permission(self, is_allowed: bool, refusal: str, option: str) -> None:
        if self.deployment.is_foreign:
            fix = f"run `drillyard verify{format_name_option(self.name)}` for details"
            raise NotAllowed(f"{refusal}: an address recorded for {self.name!r} now belongs to another cluster", fix)
        if not is_allowed:
            fix = f"to allow them, run `drillyard attach {self.name} {option}`"
            raise NotAllowed(f"{refusal} on the attached cluster {self.name!r}", fix)

    @property
    def process_control(self) -> ProcessControl:
        return self.runtime.process_control(self.name)

    @property
    def link_control(self) -> LinkControl:
        return self.runtime.link_control(self.name)

    @property
    def disk_control(self) -> DiskControl:
        return self.runtime.disk_control(self.name)

    @property
    def stray_processes(self) -> StrayProcesses:
        return self.runtime.stray_processes(self.name)

    @property
    def cluster_id(self) -> int:
        """The cluster ID recorded when the cluster was first verified, or 0 before then."""
        return recorded_cluster_id(self.deployment) or 0

    # ---- Connections to members ----

    async def connect(self) -> MemberRoute:
        """Set up network routes to the members, starting a relay if necessary.

        The routes cover the members known at the last `refresh`. `resolve_address` needs these routes.
        """
        connection = self._connection
        async with connection.opening:
            deployment = connection.deployment or await self.refresh()
            addresses = frozenset(address for member in deployment.members for address in member.addresses.values())
            if connection.reach is None or (deployment.is_up and not addresses <= connection.addresses):
                connection.reach = await connection.opened.enter_async_context(self.runtime.open_route(deployment))
                connection.addresses = addresses if deployment.is_up else frozenset()
            return connection.reach

    async def connect_without_relay(self) -> MemberRoute | None:
        """Return the routes to the members, or None if reaching them would require starting a relay."""
        network = self.deployment.network
        return await (
            self.connect() if network and network.is_forwarded else self.runtime.direct_route(self.deployment)
        )

    async def disconnect(self) -> None:
        self._connection.reach = None
        self._connection.close_http_clients()
        await self._connection.opened.aclose()

    def resolve_address(self, address: str) -> str:
        """Translate a member's address to one that is reachable from this machine.

        Call `connect` first. Raises OSError if there is no route to the member.
        """
        if self._connection.reach is None:
            raise ConnectionRefusedError(f"not connected to {self.name}")
        return self._connection.reach.resolve_address(address)

    async def ask(
        self, member: DeployedMember, method: str, path: str, body: object = None, timeout_s: float = REQUEST_TIMEOUT_S
    ) -> HttpClientResponse:
        """Send one request to a member's HTTP API. Raises CallFailed if there is no response."""
        await self.connect()
        client = self._http_client(member.status_address or member.address)
        if method == "GET" and body is None:
            return await client.get(path, timeout_s=timeout_s)
        return await client.send(method, path, body, timeout_s=timeout_s)

    async def own_pd_config(self, member: DeployedMember, timeout_s: float) -> Any:
        """Return a PD member's own configuration. An ordinary request would be forwarded to the PD leader."""
        from drillyard.clients.pd_api import FOLLOWER_HEADER

        await self.connect()
        client = self._http_client(member.address)
        return await client.get_json("/pd/api/v1/config", timeout_s=timeout_s, headers=(FOLLOWER_HEADER,))

    def _http_client(self, address: str) -> HttpClient:
        from drillyard.clients.http import HttpClient

        clients = self._connection.http_clients
        if address not in clients:
            clients[address] = HttpClient(address, self.resolve_address)
        return clients[address]

    # ---- PD ----

    @cached_property
    def pd(self) -> PdApi:
        """A client for PD's HTTP API that uses whichever PD members are running."""
        from drillyard.clients.pd_api import PdApi
        from drillyard.clients.pd_requests import RETRY_TIMEOUT_S, PdLeaderTransport, RunningPds

        async def list_running_pds() -> RunningPds:
            deployment = await self.refresh()
            await self.connect()
            pds = deployment.members_with_role(Role.PD)
            addresses = tuple(member.address for member in pds if member.running and not member.paused)
            joined = sum(not member.is_held_back for member in pds)
            return RunningPds(addresses, self._http_client, can_elect=2 * len(addresses) > joined)

        patience_s = RETRY_TIMEOUT_S if self._retries_pd_requests else 0.0
        transport = PdLeaderTransport(
            list_running_pds, self.clock, patience_s, check_change=self.require_action_permission
        )
        return PdApi(transport, self.clock)

    async def request_etcd(self, method: str, body: object, member: str | None = None) -> dict[str, Any]:
        """Send a request to the etcd embedded in `member`, by default the first running PD member.

        This works even if PD has no leader. Raises CallFailed if the request fails.
        """
        from drillyard.clients.etcd import parse_response

        pds = sorted((await self.refresh()).members_with_role(Role.PD), key=lambda pd: bool(pd.unreachable))
        serving = (pd.name for pd in pds if pd.running and not pd.paused)
        if (member := member or next(serving, None)) is None:
            raise CallFailed(calls.REFUSED, "no PD member is running")
        return parse_response(
            await self.ask(self.member(member), "POST", f"/v3/{method}", body, ETCD_TIMEOUT_S), member
        )

    async def temporary_settings(self) -> dict[str, str]:
        """Return PD's temporary settings, meaning those set with `ttlSecond`.

        Only PD's embedded etcd exposes these settings. May raise CallFailed.
        """
        from drillyard.clients.etcd import TTL_CONFIG_PREFIX, decode_range, prefix_range

        return decode_range(await self.request_etcd("kv/range", prefix_range(TTL_CONFIG_PREFIX)), TTL_CONFIG_PREFIX)

    async def store_of(self, member: str) -> ObservedStore:
        """Return PD's store record for a TiKV member. Raises CallFailed if PD is unreachable or has no record."""
        store = store_at(await self.pd.stores(), self.member(member).address)
        if store is None:
            raise CallFailed(calls.STATUS, f"{member} is not registered as a store in PD")
        return store

    async def store_names(self) -> dict[int, str]:
        """Return a mapping from store ID to member name. Raises CallFailed if PD is unreachable."""
        stores = await self.pd.stores()
        found = (
            (store_at(stores, member.address), member.name) for member in self.deployment.members_with_role(Role.TIKV)
        )
        return {store.store_id: name for store, name in found if store is not None}

    # ---- Key-value clients ----

    @asynccontextmanager
    async def raw_client(self, timeout_s: float) -> AsyncIterator[RawClient]:
        """Yield a RawKV client pinned to this cluster's ID. `timeout_s` applies to each call."""
        from drillyard.clients.tikv import RawClient

        await self.connect()
        endpoints = self.deployment.pd_endpoints
        with closing(
            RawClient(endpoints, timeout_s=timeout_s, dial=self.resolve_address, cluster_id=self.cluster_id)
        ) as client:
            yield client

    @asynccontextmanager
    async def txn_client(self, timeout_s: float = 5.0, **options: Any) -> AsyncIterator[TxnClient]:
        """Yield a transactional client pinned to this cluster's ID. `timeout_s` applies to each call."""
        from drillyard.clients.txn import TxnClient

        await self.connect()
        endpoints = self.deployment.pd_endpoints
        with closing(
            TxnClient(endpoints, timeout_s=timeout_s, dial=self.resolve_address, cluster_id=self.cluster_id, **options)
        ) as client:
            yield client

    # ---- Observations ----

    async def observe(
        self, timeout_s: float = QUICK_S, *, paused: Collection[str] = (), is_thorough: bool = True
    ) -> Observation:
        """Run the read-only probes needed to compute the cluster's failure tolerance.

        `timeout_s` applies to each request. Members in `paused` are treated as paused. If `is_thorough` is False,
        only PD is queried.
        """
        await self.refresh()
        await self.connect()
        return await self._observe(self.resolve_address, timeout_s, paused, is_thorough)

    async def observe_directly(self) -> Observation:
        """Like `observe`, but uses the cached state and skips members that can be reached only through a relay."""
        reach = await self.connect_without_relay()
        if reach is not None:
            return await self._observe(reach.resolve_address, QUICK_S, (), True)
        seen = self._observe_processes(())
        failure = ProbeFailure(
            "unreachable", "reachable from this machine only through a relay, which `drillyard verify` starts"
        )
        pds = self.deployment.members_with_role(Role.PD)
        return seen.with_readings([Reading(pd.name, Probe.PD_SELF, seen.at, seen.at, failure=failure) for pd in pds])

    async def _observe(
        self, dial: calls.Dial, timeout_s: float, paused: Collection[str], is_thorough: bool
    ) -> Observation:
        from drillyard.probes.prober import Prober

        seen = self._observe_processes(paused)
        prober = Prober(seen.started, self.clock.now, b"", timeout_s=timeout_s, dial=dial)
        later = (prober.probe_stores, prober.probe_replicas) if is_thorough else (prober.probe_stores_and_regions,)
        try:
            for ask in (prober.probe_running_pds, *later):
                seen = seen.with_readings(await ask(seen))
        finally:
            await prober.close()
        return seen

    def _observe_processes(self, paused: Collection[str]) -> Observation:
        members = tuple(
            replace(member, paused=member.paused or member.name in paused) for member in self.deployment.members
        )
        now, deployment = self.clock.now(), replace(self.deployment, members=members)
        return Observation(1, now, build_expected_state(deployment, None), process_readings(deployment, now))
