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
from drillyard.runtimes.attached import discovery, plans, queries, tidb
from drillyard.runtimes.attached.discovery import MemberListing
from drillyard.runtimes.attached.plans import AttachedPlan, Attachment
from drillyard.runtimes.cluster_ids import record_cluster_id
from drillyard.runtimes.contract import AttachRequest, MemberRoute, Notify, UpRequest
from drillyard.runtimes.home import Home, remove_data
from drillyard.runtimes.registry import ATTACHED
from drillyard.system import environment
from drillyard.wire import tls

POLL_S = 3.0
CACHE_TTL_S = 2.0  # how long to cache the member list, which a single observation reads several times
MAX_PD_ADDRESSES = 16


def create(home: Home) -> AttachedRuntime:
    return AttachedRuntime(home)


@dataclass(frozen=True, slots=True)
class _ClusterSnapshot:
    at: float  # monotonic
    cluster_id: int
    members: tuple[DeployedMember, ...]
    tiflash: tuple[TiFlashStore, ...]
    is_foreign: bool
    tidb: TidbPresence


class AttachedRuntime:
    def __init__(self, home: Home) -> None:
        environment.raise_open_files_limit()  # discovery connects to hundreds of members at once
        self.home = home
        self._snapshots: dict[str, _ClusterSnapshot] = {}
        self._tidb: dict[int, tidb.TidbTracker] = defaultdict(tidb.TidbTracker)  # keyed by cluster ID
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
        wanted = Attachment(
            pd, before.attachment.cluster_id if before else 0, paths, request.may_write, request.may_act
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
        record_cluster_id(await self.deployment(name), plan.attachment.cluster_id)

    async def _discover_plan(self, name: str, wanted: Attachment) -> AttachedPlan:
        _configure_tls(wanted, wanted.pd)
        try:
            tls.client_context(wanted.pd[0], tls.HTTP)
        except OSError as error:
            fix = "provide a CA certificate, a client certificate and its unencrypted key, all in PEM format"
            raise Misuse(f"cannot load the TLS files: {error}", fix) from error
        found = await queries.discover(wanted.pd, None)
        if found.listed is None:
            fix = "check the addresses; a PD with TLS needs --cacert, --cert and --key"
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
            is_same = seen is not None and seen.cluster_id == plan.attachment.cluster_id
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
            may_write=plan.attachment.may_write and not seen.is_foreign,
            may_act=plan.attachment.may_act and not seen.is_foreign,
            is_foreign=seen.is_foreign,
            poll_s=POLL_S,
            tiflash=seen.tiflash,
            tidb=seen.tidb,
        )

    async def _take_snapshot(self, plan: AttachedPlan, before: Iterable[DeployedMember]) -> _ClusterSnapshot:
        found = await self._discover(plan)
        pd, listed = found.pd, found.listed or MemberListing(plan.members)
        _configure_tls(plan.attachment, (address for member in listed.members for address in member.addresses.values()))
        detected = await tidb.detect(pd) if pd else None
        failures = await queries.check_connections([member.addresses["client"] for member in listed.members])
        pairs = list(zip(listed.members, failures, strict=True))
        is_silent = any(failed and failed.kind != calls.REFUSED for member, failed in pairs if member.role is Role.PD)
        health = await queries.fetch_pd_health(pd) if pd and is_silent else {}
        since = {member.name: member.exit.at for member in before if member.exit is not None}
        members = []
        for member, failure in pairs:
            why = discovery.down_reason(failure, listed.stores.get(member.name), health.get(member.name))
            down_since = since.get(member.name, environment.now())
            members.append(discovery.build_member(member, listed.started_at.get(member.name), why, down_since))
        now, cluster_id = environment.monotonic(), plan.attachment.cluster_id
        presence = self._tidb[cluster_id].update(detected, now)
        return _ClusterSnapshot(now, cluster_id, tuple(members), listed.tiflash, found.is_any_foreign, presence)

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
        found = await queries.discover(members, attachment.cluster_id, waits_for_all=is_careful)
        if found.listed is None and not found.is_any_foreign:
            found = await queries.discover([one for one in attachment.pd if one not in members], attachment.cluster_id)
        if found.listed is not None and found.listed.members != plan.members:
            try:
                _ = replace(plan, members=found.listed.members).topology
            except TopologyError:
                return queries.DiscoveryResult(is_any_foreign=found.is_any_foreign)
            self._save_members(plan, found.listed)
        return found

    def _save_members(self, before: AttachedPlan, listed: MemberListing) -> None:
        """Save the new member list.

        The plan is reloaded first, because another command may have changed the permissions or detached the cluster.
        """
        with self.home.planning_lock():
            plan = self.load_plan(before.name)
            if plan is not None and plan.attachment.cluster_id == before.attachment.cluster_id:
                plans.save(replace(plan, members=listed.members))

    async def watch(self, name: str) -> AsyncIterator[MemberEvent]:
        """Yield nothing: an attached cluster has no source of member events."""
        events: tuple[MemberEvent, ...] = ()
        for event in events:
            yield event

    async def log_tails(self, name: str, member: str, lines: int, ended_at: float | None = None) -> tuple[LogTail, ...]:
        return (LogTail("on its host", ()),)

    async def diagnostics(self, name: str) -> Mapping[str, bytes]:
        return {}

    @asynccontextmanager
    async def open_route(self, deployment: Deployment) -> AsyncIterator[MemberRoute]:
        yield MemberRoute()

    async def direct_route(self, deployment: Deployment) -> MemberRoute:
        return MemberRoute()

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
        if scheme not in ("", "http", "https") or not discovery.is_address(calls.strip_scheme(url)):
            raise Misuse(f"{short_repr(url)} is not a valid PD address", "use HOST:PORT, such as pd0.example.org:2379")
        if scheme and (scheme == "https") != bool(request.tls_paths):
            raise Misuse(
                f"the scheme of {short_repr(url)} does not match the TLS options",
                "use https with --cacert, --cert and --key, or http without them",
            )
    return tuple(dict.fromkeys(map(calls.strip_scheme, request.pd)))


def _configure_tls(attachment: Attachment, addresses: Iterable[str]) -> None:
    paths = attachment.tls_paths
    tls.configure_addresses(addresses, tls.TlsFiles(*paths, checks_name=True) if paths else None)
