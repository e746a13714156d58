"""The one way to a cluster, for faults, actions, load, watch and flows: its runtime, the clock, PD, keys, observations.

Rules: nothing is asked or started before it is needed, so an access is cheap and also works for a deployment that is
damaged or does not exist yet. Clients are imported late: the RPC library costs a quarter of a second.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Collection
from contextlib import AsyncExitStack, asynccontextmanager, closing, suppress
from dataclasses import dataclass, field, replace
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING, Any

from drillyard.clients import calls
from drillyard.clients.calls import CallFailed
from drillyard.errors import NotAllowed, NotServed, WrongState
from drillyard.health.report import ProgressListener, Silence, TimelineEntry
from drillyard.model.deployment import BELONGS_TO_TIDB, TIDB_UNKNOWN, Deployment, TidbPresence, name_option
from drillyard.model.member import DeployedMember
from drillyard.model.observation import Failure, Observation, Probe, Reading, StoreSeen, store_at
from drillyard.model.topology import Role
from drillyard.probes.processes import process_readings, started_of
from drillyard.runtimes.choice import Runtimes
from drillyard.runtimes.cluster_ids import recorded_cluster_id
from drillyard.runtimes.contract import Disks, MemberLinks, Reach, Runs, Strays
from drillyard.system.waiting import Clock

if TYPE_CHECKING:
    from drillyard.clients.http import HttpAnswer
    from drillyard.clients.pd_api import PdApi
    from drillyard.clients.tikv import RawClient
    from drillyard.clients.txn import TxnClient

ANSWER_S = 2.0  # for one answer of a member
QUICK_S = 1.0
ETCD_S = 5.0
MOST_STORES_ASKED = 3  # for the API version, which is the same on all stores


@dataclass(frozen=True, slots=True)
class Scope:
    """The runtimes of one home, a clock, and the listener for progress."""

    runtime: Runtimes
    clock: Clock
    listener: ProgressListener

    @classmethod
    def of(cls, home: Path | None = None, listener: ProgressListener | None = None) -> Scope:
        return cls(Runtimes(home), Clock(), listener or Silence())

    @property
    def home(self) -> Path:
        return self.runtime.home.root

    def access(self, name: str) -> ClusterAccess:
        """Use it as an async context."""
        return ClusterAccess(self, name)


@dataclass(slots=True)
class _Connection:
    """What an access shares with its quiet copies."""

    deployment: Deployment | None = None
    reach: Reach | None = None
    addresses: frozenset[str] = frozenset()  # those for which the reach was opened
    opening: asyncio.Lock = field(default_factory=asyncio.Lock)
    opened: AsyncExitStack = field(default_factory=AsyncExitStack)


class ClusterAccess:
    def __init__(self, scope: Scope, name: str, connection: _Connection | None = None) -> None:
        self.scope = scope
        self.name = name
        self.runtime, self.clock, self.listener = scope.runtime, scope.clock, scope.listener
        self.home = scope.home
        self._connection = connection or _Connection()

    async def __aenter__(self) -> ClusterAccess:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.disconnect()

    def quiet(self) -> ClusterAccess:
        """The same without a listener."""
        return ClusterAccess(replace(self.scope, listener=Silence()), self.name, self._connection)

    def notify(self, text: str, member: str = "") -> TimelineEntry:
        """Report progress to the listener."""
        entry = TimelineEntry(self.clock.now(), text, member)
        self.listener.hear(entry)
        return entry

    # ---- the deployment, as its runtime reports it ----

    async def refresh(self) -> Deployment:
        """The deployment as it is now. Raises NoSuchDeployment."""
        self.update(await self.runtime.deployment(self.name))
        return self.deployment

    def update(self, deployment: Deployment) -> None:
        """Take what the runtime has just reported, instead of a `refresh`."""
        self._connection.deployment = deployment
        if self._connection.reach is not None:
            self._connection.reach.renew(deployment)

    async def running(self) -> Deployment:
        """`refresh`, which raises WrongState for a deployment that is down."""
        if not (await self.refresh()).is_up:
            raise WrongState(f"deployment {self.name!r} is down", f"`drillyard up{name_option(self.name)}`")
        return self.deployment

    @property
    def deployment(self) -> Deployment:
        """As the last `refresh` found it."""
        assert self._connection.deployment is not None, "refresh comes first"
        return self._connection.deployment

    def member(self, name: str) -> DeployedMember:
        """As the last `refresh` found it. Raises NoSuchMember."""
        return self.deployment.member(name)

    def check_writes(self) -> None:
        """Before a transaction writes, by the last `refresh`. Raises NotAllowed."""
        self._check(self.deployment.may_write, "no key is written", "--allow-writes")

    def check_actions(self) -> None:
        """Before anything else is changed, by the last `refresh`. Raises NotAllowed."""
        self._check(self.deployment.may_act, "no action is taken", "--allow-actions")

    async def check_raw_writes(self) -> None:
        """Before a RawKV key is written, by the last `refresh`. Raises NotAllowed, or NotServed if TiDB cannot be ruled
        out. TiDB is checked first, so that the error never suggests a permission that would not help."""
        is_tidb = self.deployment.tidb is TidbPresence.PRESENT and not self.deployment.is_foreign
        if is_tidb and (version := await self._api_version()) != 2:  # version 2 has a separate keyspace for raw keys
            unless = "" if version else " (they are safe with API version 2, but no store reported its version)"
            raise NotAllowed(
                f"raw writes to {self.name!r} are refused: {BELONGS_TO_TIDB}, and raw keys can become region "
                f"boundaries that its clients cannot decode{unless}",
                "write through TiDB, or use a separate cluster for raw keys",
            )
        self.check_writes()
        self._check_tidb_known("no key is written")

    def check_gc(self) -> None:
        """Before the GC safe point is advanced, by the last `refresh`. Raises NotAllowed, or NotServed if TiDB cannot
        be ruled out."""
        if self.deployment.tidb is TidbPresence.PRESENT:
            raise NotAllowed(
                f"garbage collection on {self.name!r} is refused: {BELONGS_TO_TIDB}, and moving its GC safe point "
                "can make running queries miss rows",
                "leave it to TiDB; to keep fewer old versions, lower its variable tidb_gc_life_time",
            )
        self.check_actions()
        self._check_tidb_known("the GC safe point is not moved")

    def _check_tidb_known(self, refusal: str) -> None:
        if self.deployment.tidb is TidbPresence.UNKNOWN:
            fix = f"run `drillyard verify{name_option(self.name)}`, and try again when PD answers POST /v3/kv/range"
            raise NotServed(f"{refusal}: {TIDB_UNKNOWN}", fix)

    async def _api_version(self) -> object:
        """The stores' `storage.api-version`, or None if none of those asked reports it."""
        from drillyard.clients import bodies

        for store in [one for one in self.deployment.of_role(Role.TIKV) if one.running][:MOST_STORES_ASKED]:
            with suppress(CallFailed):
                return bodies.field((await self.ask(store, "GET", "/config")).success(), "storage", "api-version")
        return None

    def _check(self, is_allowed: bool, refusal: str, option: str) -> None:
        if self.deployment.is_foreign:
            fix = f"see `drillyard verify{name_option(self.name)}`"
            raise NotAllowed(f"{refusal}: another cluster answers at an address of {self.name!r}", fix)
        if not is_allowed:
            fix = f"to allow it: `drillyard attach {self.name} {option}`"
            raise NotAllowed(f"{refusal} on the attached cluster {self.name!r}", fix)

    @property
    def runs(self) -> Runs:
        return self.runtime.runs(self.name)

    @property
    def links(self) -> MemberLinks:
        return self.runtime.links(self.name)

    @property
    def disks(self) -> Disks:
        return self.runtime.disks(self.name)

    @property
    def strays(self) -> Strays:
        return self.runtime.strays(self.name)

    @property
    def cluster_id(self) -> int:
        """As the first proof recorded it; 0 before that."""
        return recorded_cluster_id(self.deployment) or 0

    # ---- the way to the members ----

    async def connect(self) -> Reach:
        """Make `dial` work for the members of the last `refresh`. That may start a relay."""
        connection = self._connection
        async with connection.opening:
            deployment = connection.deployment or await self.refresh()
            addresses = frozenset(one for member in deployment.members for one in member.addresses.values())
            if connection.reach is None or (deployment.is_up and not addresses <= connection.addresses):
                connection.reach = await connection.opened.enter_async_context(self.runtime.reach(deployment))
                connection.addresses = addresses if deployment.is_up else frozenset()
            return connection.reach

    async def cheap_reach(self) -> Reach | None:
        """The way to the members, unless it needs a relay to be started."""
        network = self.deployment.network
        return await (
            self.connect() if network and network.is_forwarded else self.runtime.direct_reach(self.deployment)
        )

    async def disconnect(self) -> None:
        self._connection.reach = None
        await self._connection.opened.aclose()

    def dial(self, address: str) -> str:
        """Where to connect for a member's address, after `connect`. Raises OSError when there is no way to it."""
        if self._connection.reach is None:
            raise ConnectionRefusedError(f"not connected to {self.name}")
        return self._connection.reach.dial(address)

    async def ask(
        self, member: DeployedMember, method: str, path: str, body: object = None, timeout_s: float = ANSWER_S
    ) -> HttpAnswer:
        """One request to a member's own HTTP interface. Raises CallFailed."""
        from drillyard.clients.http import HttpClient

        await self.connect()
        with closing(HttpClient(member.status_address or member.address, self.dial)) as client:
            return await client.send(method, path, body, timeout_s=timeout_s)

    # ---- PD ----

    @cached_property
    def pd(self) -> PdApi:
        """PD's HTTP API, through whichever members run."""
        from drillyard.clients.pd_api import PdApi
        from drillyard.clients.pd_requests import RunningPds, ToLeader

        async def running() -> RunningPds:
            deployment = await self.refresh()
            await self.connect()
            pds = deployment.of_role(Role.PD)
            addresses = tuple(one.address for one in pds if one.running and not one.paused)
            joined = sum(not one.is_held_back for one in pds)
            return RunningPds(addresses, self.dial, can_elect=2 * len(addresses) > joined)

        return PdApi(ToLeader(running, self.clock, check_change=self.check_actions), self.clock)

    async def etcd(self, method: str, body: object, member: str | None = None) -> dict[str, Any]:
        """A request to the etcd in this PD, or in the first that runs. It needs no leader of PD. Raises CallFailed."""
        from drillyard.clients.etcd import result_of

        serving = (pd.name for pd in (await self.refresh()).of_role(Role.PD) if pd.running and not pd.paused)
        if (member := member or next(serving, None)) is None:
            raise CallFailed(calls.REFUSED, "no PD runs")
        return result_of(await self.ask(self.member(member), "POST", f"/v3/{method}", body, ETCD_S), member)

    async def temporary_settings(self) -> dict[str, str]:
        """Those that PD was given with `ttlSecond`. Only its etcd shows them. Raises CallFailed."""
        from drillyard.clients.etcd import TEMPORARY, texts_in, under

        return texts_in(await self.etcd("kv/range", under(TEMPORARY)), TEMPORARY)

    async def store_of(self, member: str) -> StoreSeen:
        """PD's entry of a TiKV member. Raises CallFailed."""
        store = store_at(await self.pd.stores(), self.member(member).address)
        if store is None:
            raise CallFailed(calls.STATUS, f"PD knows no store of {member}")
        return store

    async def store_names(self) -> dict[int, str]:
        """The TiKV members by the ids of their stores. Raises CallFailed."""
        stores = await self.pd.stores()
        found = ((store_at(stores, one.address), one.name) for one in self.deployment.of_role(Role.TIKV))
        return {store.store_id: name for store, name in found if store is not None}

    # ---- keys ----

    @asynccontextmanager
    async def raw(self, timeout_s: float) -> AsyncIterator[RawClient]:
        """RawKV on this cluster alone. `timeout_s` is for each call."""
        from drillyard.clients.tikv import RawClient

        await self.connect()
        endpoints = self.deployment.pd_endpoints
        with closing(RawClient(endpoints, timeout_s=timeout_s, dial=self.dial, cluster_id=self.cluster_id)) as client:
            yield client

    @asynccontextmanager
    async def transactions(self, timeout_s: float = 5.0) -> AsyncIterator[TxnClient]:
        """Transactions on this cluster alone. `timeout_s` is for each call."""
        from drillyard.clients.txn import TxnClient

        await self.connect()
        endpoints = self.deployment.pd_endpoints
        with closing(TxnClient(endpoints, timeout_s=timeout_s, dial=self.dial, cluster_id=self.cluster_id)) as client:
            yield client

    # ---- observations ----

    async def observe(
        self, timeout_s: float = QUICK_S, *, paused: Collection[str] = (), is_thorough: bool = True
    ) -> Observation:
        """What survivability needs, with `timeout_s` for each answer. Nothing is written. Members in `paused` count as
        paused. Without `is_thorough` only PD is asked."""
        await self.refresh()
        await self.connect()
        return await self._observe(self.dial, timeout_s, paused, is_thorough)

    async def observe_directly(self) -> Observation:
        """`observe` for the last `refresh`, without starting a relay: members that need one are not asked."""
        reach = await self.cheap_reach()
        if reach is not None:
            return await self._observe(reach.dial, QUICK_S, (), True)
        seen = self._processes(())
        failure = Failure("unreachable", "not reached from here without a relay, which `drillyard verify` starts")
        pds = self.deployment.of_role(Role.PD)
        return seen.with_readings([Reading(pd.name, Probe.PD_SELF, seen.at, seen.at, failure=failure) for pd in pds])

    async def _observe(
        self, dial: calls.Dial, timeout_s: float, paused: Collection[str], is_thorough: bool
    ) -> Observation:
        from drillyard.probes.prober import Prober

        seen = self._processes(paused)
        prober = Prober(seen.started, self.clock.now, b"", timeout_s=timeout_s, dial=dial)
        later = (prober.stores_up, prober.replicas) if is_thorough else (prober.stores_and_regions,)
        try:
            for ask in (prober.pd_voices, *later):
                seen = seen.with_readings(await ask(seen))
        finally:
            await prober.close()
        return seen

    def _processes(self, paused: Collection[str]) -> Observation:
        members = tuple(replace(one, paused=one.paused or one.name in paused) for one in self.deployment.members)
        now, deployment = self.clock.now(), replace(self.deployment, members=members)
        return Observation(1, now, started_of(deployment, None), process_readings(deployment, now))
