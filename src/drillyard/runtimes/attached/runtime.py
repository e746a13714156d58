"""Runtime for an externally managed cluster, which may be in production use.

This runtime never starts, stops or deletes anything. It gets the member list from PD and saves a copy for use while
PD is unreachable.

The user can permit Drillyard to write to the cluster and to perform actions on it. These permissions are reloaded on
every call, so long-running commands pick up changes. If a PD from a different cluster responds, its response is
ignored and both permissions are suspended.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import AsyncIterator, Iterable, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Any, NoReturn

from msgspec.structs import replace

from drillyard.clients import calls
from drillyard.errors import Misuse, NoSuchDeployment, NotServed, NotSupported, PlanDiffers
from drillyard.inputs.limits import short_repr
from drillyard.model.deployment import (
    Deployment,
    LogTail,
    MemberEvent,
    Operation,
    StopReport,
    TidbPresence,
    TiFlashStore,
    format_name_option,
)
from drillyard.model.member import DeployedMember
from drillyard.model.topology import Role, TopologyError
from drillyard.runtimes.attached import plans, queries, tidb
from drillyard.runtimes.attached.addresses import MappedRoute, is_address, is_valid_mapping
from drillyard.runtimes.attached.discovery import MemberListing
from drillyard.runtimes.attached.plans import AttachedPlan, Attachment
from drillyard.runtimes.attached.reachability import check_members
from drillyard.runtimes.attached.txn_data import TxnDataTracker
from drillyard.runtimes.cluster_ids import record_cluster_id
from drillyard.runtimes.contract import AttachRequest, MemberRoute, Notify, UpRequest
from drillyard.runtimes.home import Home, remove_data
from drillyard.runtimes.registry import ATTACHED
from drillyard.system import environment
from drillyard.wire import tls

POLL_S = 3.0
CACHE_TTL_S = 2.0  # how long to cache the member list, which a single observation reads several times
MAX_PD_ADDRESSES = 16
HEARTBEAT_WAIT_S = 12.0  # stores send PD a heartbeat every 10 s
HEARTBEAT_POLL_S = 1.0


def create(home: Home) -> AttachedRuntime:
    return AttachedRuntime(home)


@dataclass(frozen=True, slots=True)
class _ClusterSnapshot:
    at: float  # monotonic
    attachment: Attachment
    members: tuple[DeployedMember, ...]
    tiflash: tuple[TiFlashStore, ...]
    is_foreign: bool
    tidb: TidbPresence
    has_txn_data: bool | None
    is_undecided: bool  # a store may be either down or unreachable from this machine


class AttachedRuntime:
    def __init__(self, home: Home) -> None:
        environment.raise_open_files_limit()  # discovery connects to hundreds of members at once
        self.home = home
        self._snapshots: dict[str, _ClusterSnapshot] = {}
        self._tidb: dict[int, tidb.TidbTracker] = defaultdict(tidb.TidbTracker)  # keyed by cluster ID
        self._txn_data: dict[int, TxnDataTracker] = defaultdict(TxnDataTracker)
        self._refresh_lock = asyncio.Lock()

    def load_plan(self, name: str) -> AttachedPlan | None:
        return plans.load(self.home.directory(name))

    def _require_plan(self, name: str) -> AttachedPlan:
        if (plan := self.load_plan(name)) is None:
            raise NoSuchDeployment(name, self.home.cluster_names())
        return plan

    # ---- Attaching and detaching ----

    async def attach(self, request: AttachRequest) -> None:
        name, before = request.name, self.load_plan(request.name)
        if before is None and name in self.home.cluster_names():
            raise Misuse(f"cluster {name!r} already exists", "choose another name")
        if before is None and not request.pd:
            raise Misuse(f"no cluster is attached as {name!r}", "specify a PD address with --pd HOST:PORT")
        pd = _parse_pd_addresses(request) if before is None or request.pd else before.attachment.pd
        paths = request.tls_paths or (before.attachment.tls_paths if before and not request.pd else None)
        address_map = (before.attachment.address_map if before and not request.pd else {}) | _parse_address_map(request)
        advertised = {reachable: address for address, reachable in address_map.items()}
        pd = tuple(advertised.get(address, address) for address in pd)  # the certificate has the advertised name
        wanted = Attachment(
            pd, before.attachment.cluster_id if before else 0, paths, request.may_write, request.may_act, address_map
        )
        if before is not None and (pd, paths) == (before.attachment.pd, before.attachment.tls_paths):
            # Skip discovery, so that permissions can be revoked while PD is down.
            plan = replace(before, attachment=wanted)
        else:
            plan = await self._discover_plan(name, wanted)
        with self.home.planning_lock():
            (plan.directory / "data").mkdir(mode=0o700, parents=True, exist_ok=True)
            plan.directory.chmod(0o700)
            plans.save(plan)
        await self._test_all_addresses(name)
        record_cluster_id(await self.deployment(name), plan.attachment.cluster_id)

    async def _test_all_addresses(self, name: str) -> None:
        """Test every address, and wait for the heartbeats that tell unreachable stores from dead ones."""
        gives_up_at = environment.monotonic() + HEARTBEAT_WAIT_S
        while True:
            seen = self._snapshots[name] = await self._take_snapshot(self._require_plan(name), (), is_attaching=True)
            if not seen.is_undecided or environment.monotonic() >= gives_up_at:
                return
            await asyncio.sleep(HEARTBEAT_POLL_S)

    async def _discover_plan(self, name: str, wanted: Attachment) -> AttachedPlan:
        _configure_tls(wanted, wanted.pd)
        try:
            tls.client_context(wanted.pd[0], tls.HTTP)
        except OSError as error:
            fix = "provide a CA certificate, a client certificate and its unencrypted key, all in PEM format"
            raise Misuse(f"cannot load the TLS files: {error}", fix) from error
        found = await queries.discover(wanted.pd, None, dial=_dial(wanted))
        if found.listed is None:
            fix = (
                "check the addresses; a PD with TLS needs --cacert, --cert and --key, and behind a tunnel --map-address"
            )
            raise NotServed(f"cannot get the member list from any PD: {found.failure}", fix)
        if wanted.cluster_id not in (0, found.cluster_id):
            fix = f"use another name, or detach that cluster first with `drillyard down{format_name_option(name)}`"
            raise PlanDiffers(f"another cluster is attached as {name!r}", fix)
        plan = AttachedPlan(
            self.home.directory(name), replace(wanted, cluster_id=found.cluster_id), found.listed.members
        )
        try:
            _ = plan.topology
        except TopologyError as error:
            raise NotSupported(f"PD reports an unsupported topology: {error.problem}") from error
        return plan

    async def stop(self, name: str, *, delete_data: bool = False) -> StopReport:
        """Detach the cluster and delete its local files, except evidence bundles.

        Works even if the plan is corrupt.
        """
        if delete_data:
            fix = f"run `drillyard down{format_name_option(name)}` to detach it"
            raise NotSupported(f"{name} is attached, so Drillyard never deletes its data", fix)
        self._snapshots.pop(name, None)
        with self.home.planning_lock():
            return StopReport(name, (), (), kept=remove_data(self.home.directory(name), StopReport(name, (), ())).kept)

    # ---- Status ----

    async def deployment(self, name: str) -> Deployment:
        async with self._refresh_lock:
            plan, seen = self._require_plan(name), self._snapshots.get(name)
            is_same = seen is not None and seen.attachment == plan.attachment
            if seen is None or not is_same or environment.monotonic() - seen.at > CACHE_TTL_S:
                seen = self._snapshots[name] = await self._take_snapshot(plan, seen.members if seen and is_same else ())
        plan = self._require_plan(name)
        known = tuple(
            plans.KnownMember(member.name, member.role, member.kind, dict(member.addresses)) for member in seen.members
        )
        return Deployment(
            name=name,
            runtime=ATTACHED.name,
            abilities=frozenset(),
            directory=plan.directory,
            topology=replace(plan, members=known).topology,
            members=seen.members,
            keeper_pid=None,
            started_at=None,
            is_adopted=True,
            may_write=plan.attachment.may_write and seen.attachment.may_write and not seen.is_foreign,
            may_act=plan.attachment.may_act and not seen.is_foreign,
            is_foreign=seen.is_foreign,
            poll_s=POLL_S,
            tiflash=seen.tiflash,
            tidb=seen.tidb,
            has_txn_data=seen.has_txn_data,
            address_map=plan.attachment.address_map,
        )

    async def _take_snapshot(
        self, plan: AttachedPlan, before: Iterable[DeployedMember], *, is_attaching: bool = False
    ) -> _ClusterSnapshot:
        attachment, found = plan.attachment, await self._discover(plan)
        pd, listed = found.pd, found.listed or MemberListing(plan.members)
        _configure_tls(attachment, (address for member in listed.members for address in member.addresses.values()))
        detected = await tidb.detect(pd, _dial(attachment)) if pd else None
        presence = self._tidb[attachment.cluster_id].update(detected, environment.monotonic())
        members, reach = await check_members(plan, pd, listed, before, is_attaching=is_attaching)
        if pd and reach.first_failures != plan.first_failures:
            self._update_plan(plan, first_failures=reach.first_failures)
        has_txn_data = (
            attachment.may_write
            and presence is TidbPresence.ABSENT
            and await self._has_txn_data(attachment, pd, listed)
        )
        return _ClusterSnapshot(
            environment.monotonic(),
            attachment,
            members,
            listed.tiflash,
            found.is_any_foreign,
            presence,
            has_txn_data,
            bool(reach.undecided),
        )

    async def _has_txn_data(self, attachment: Attachment, pd: str, listed: MemberListing) -> bool | None:
        tracker = self._txn_data[attachment.cluster_id]
        if pd and tracker.is_due:
            await tracker.check([pd], attachment.cluster_id, listed.members, _dial(attachment))
        return tracker.is_present

    async def _discover(self, plan: AttachedPlan) -> queries.DiscoveryResult:
        """Get the current member list from PD, and save the list if it has changed.

        The known PD members are queried first. The addresses that the user originally gave are only a fallback,
        because they may no longer belong to the cluster.
        """
        attachment, members = (
            plan.attachment,
            [member.addresses["client"] for member in plan.members if member.role is Role.PD],
        )
        _configure_tls(attachment, (*members, *attachment.pd))
        # Writes can go to any PD, so every PD must be checked for the right cluster ID.
        is_careful = attachment.may_write or attachment.may_act
        found = await queries.discover(members, attachment.cluster_id, waits_for_all=is_careful, dial=_dial(attachment))
        if found.listed is None and not found.is_any_foreign:
            found = await queries.discover(
                [one for one in attachment.pd if one not in members], attachment.cluster_id, dial=_dial(attachment)
            )
        if found.listed is not None and found.listed.members != plan.members:
            try:
                _ = replace(plan, members=found.listed.members).topology
            except TopologyError:
                return queries.DiscoveryResult(is_any_foreign=found.is_any_foreign)
            self._update_plan(plan, members=found.listed.members)
        return found

    def _update_plan(self, before: AttachedPlan, **changes: object) -> None:
        """Save changes to the plan.

        The plan is reloaded first, because another command may have changed the permissions or detached the cluster.
        """
        with self.home.planning_lock():
            plan = self.load_plan(before.name)
            if plan is not None and plan.attachment.cluster_id == before.attachment.cluster_id:
                plans.save(replace(plan, **changes))

    async def watch(self, name: str) -> AsyncIterator[MemberEvent]:
        """Yield nothing: an attached cluster has no source of member events."""
        events: tuple[MemberEvent, ...] = ()
        for event in events:
            yield event

    async def log_tails(self, name: str, member: str, lines: int, ended_at: float | None = None) -> tuple[LogTail, ...]:
        """Return no lines. They cost the server a scan, so they are read only on request (`served_logs.py`)."""
        return (LogTail("on its host", ()),)

    async def diagnostics(self, name: str) -> Mapping[str, bytes]:
        return {}

    @asynccontextmanager
    async def open_route(self, deployment: Deployment) -> AsyncIterator[MemberRoute]:
        yield MappedRoute(deployment.address_map)

    async def direct_route(self, deployment: Deployment) -> MemberRoute:
        return MappedRoute(deployment.address_map)

    async def has_data(self, name: str) -> bool:
        return True

    # ---- Operations that are left to the cluster's own tooling ----

    async def prepare(self, request: UpRequest) -> AttachedPlan:
        """Return the cluster's stored plan.

        For an attached cluster, `drillyard up` only runs the health checks, so options that would change the cluster
        are rejected.
        """
        if request != UpRequest(request.name, timeout_s=request.timeout_s):
            _raise_not_managed(request.name)
        return self._require_plan(request.name)

    async def start(self, plan: Any, notify: Notify) -> NoReturn:
        _raise_not_managed(plan.name)

    async def start_remaining(self, name: str) -> NoReturn:
        _raise_not_managed(name)

    async def operate_member(self, name: str, member: str, operation: Operation) -> NoReturn:
        _raise_not_managed(name)

    def follow_logs(self, name: str, member: str | None) -> NoReturn:
        _raise_not_managed(name)

    async def prepare_faults(self) -> None:
        """Do nothing: attached clusters do not support faults."""

    def _unsupported(self, name: str) -> NoReturn:
        _raise_not_managed(name)

    process_control = link_control = disk_control = stray_processes = clock_control = resizer = _unsupported


def _raise_not_managed(name: str) -> NoReturn:
    raise NotSupported(
        f"{name} is attached, so Drillyard does not manage its members",
        "use the tool that runs the cluster, such as tiup, systemd or kubectl",
    )


def _parse_pd_addresses(request: AttachRequest) -> tuple[str, ...]:
    if len(request.pd) > MAX_PD_ADDRESSES:
        raise Misuse(f"too many PD addresses ({len(request.pd)})", f"give at most {MAX_PD_ADDRESSES}; one is enough")
    for url in request.pd:
        scheme = url.rpartition("://")[0]
        if scheme not in ("", "http", "https") or not is_address(calls.strip_scheme(url)):
            raise Misuse(f"{short_repr(url)} is not a valid PD address", "use HOST:PORT, such as pd0.example.org:2379")
        if scheme and (scheme == "https") != bool(request.tls_paths):
            raise Misuse(
                f"the scheme of {short_repr(url)} does not match the TLS options",
                "use https with --cacert, --cert and --key, or http without them",
            )
    return tuple(dict.fromkeys(map(calls.strip_scheme, request.pd)))


def _parse_address_map(request: AttachRequest) -> dict[str, str]:
    for advertised, reachable in request.address_map:
        if not is_valid_mapping(advertised, reachable):
            raise Misuse(
                f"cannot map {short_repr(advertised)} to {short_repr(reachable)}",
                "use HOST:PORT=HOST:PORT, or HOST=HOST to keep the ports",
            )
    return dict(request.address_map)


def _dial(attachment: Attachment) -> calls.Dial:
    return MappedRoute(attachment.address_map).resolve_address


def _configure_tls(attachment: Attachment, addresses: Iterable[str]) -> None:
    paths = attachment.tls_paths
    tls.configure_addresses(addresses, tls.TlsFiles(*paths, checks_name=True) if paths else None)
