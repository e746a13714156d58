"""The `scale` command: add members to a running cluster, or remove members, without losing data.

Scaling requires all health checks to pass. PDs are added or removed one at a time, and the cluster is verified after
each change. A departing member is stopped and its data deleted only after it has left the cluster: a store must be a
tombstone, and a PD must be gone from the member list. If scaling is interrupted, the next run completes or reverts
the unfinished change. If new members fail to start, scaling back removes them even though the cluster is unhealthy.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from typing import TYPE_CHECKING

from drillyard.access import ClusterAccess
from drillyard.errors import Misuse, RuntimeRefusal, WrongState
from drillyard.health.report import Problem, Report, ReportOutcome, TimelineEntry
from drillyard.model.deployment import Operation, format_name_option
from drillyard.model.observation import ObservedStore, store_at
from drillyard.model.resize import ClusterSize, members_to_remove, replicas_after_resize, scale_out_target
from drillyard.model.topology import Purpose, Role, quorum
from drillyard.operations.pd_joining import join
from drillyard.operations.up import up, verify
from drillyard.runtimes.contract import UpRequest
from drillyard.runtimes.release_check import check_release
from drillyard.system.waiting import Deadline, poll_until

if TYPE_CHECKING:
    from drillyard.clients.pd_api import PdApi
    from drillyard.model.topology import Member, Topology
    from drillyard.runtimes.contract import ClusterResizer

TIMEOUT_S = 120.0
READY_S = 20.0  # how long to wait for a healthy cluster before scaling, in case an election is in progress
POLL_S = 0.5
REGIONS_PER_PAGE = 1024


async def start_and_resize(cluster: ClusterAccess, request: UpRequest) -> Report:
    """Start a cluster, as `up` does, and add members if the request asks for more.

    A stopped cluster that has data is first started at its old size, and then scaled out.
    """
    runtime, before = cluster.runtime, cluster.runtime.load_plan(cluster.name)
    size = scale_out_target(before.topology, request.topology) if before and request.topology else None
    if size is not None and request.topology is not None:
        runtime.resizer(cluster.name).check_growth(request.topology)  # fail before starting anything
        if await runtime.has_data(cluster.name) and not (await cluster.refresh()).is_up:
            report = await up(cluster, replace(request, topology=None))
            return report if report.trouble is not None else await scale(cluster, size, request.timeout_s)
    return await up(cluster, request)


async def scale(cluster: ClusterAccess, size: ClusterSize, timeout_s: float = TIMEOUT_S) -> Report:
    """Resize the cluster and return its health report.

    `timeout_s` limits how long each step may run without progress. Raises WrongState, without resizing anything, if
    the requested size is not currently possible.
    """
    if not timeout_s > 0:
        raise Misuse(f"the timeout must be above 0, not {timeout_s:g}", "give a number of seconds")
    name = cluster.name
    resizing = cluster.runtime.resizer(name)
    deployment = await cluster.refresh()
    if not deployment.is_up:
        raise WrongState(
            f"{name} is down, and only a running cluster can be scaled", f"`drillyard up{format_name_option(name)}`"
        )
    check_release(deployment)
    with resizing.exclusive():
        try:
            return await _Scaler(cluster, name, size, timeout_s, resizing, cluster.pd).run()
        except asyncio.CancelledError:
            text = f"{name}: scaling was interrupted; run the same command again to continue"
            again = f"drillyard scale{size.as_cli_options}{format_name_option(name)}"
            cluster.listener.cut_short(Problem(ReportOutcome.INTERRUPTED, text, next_command=again))
            raise


@dataclass(frozen=True, slots=True)
class _Scaler:
    cluster: ClusterAccess
    name: str
    size: ClusterSize
    timeout_s: float
    resizing: ClusterResizer
    pd: PdApi
    entries: list[TimelineEntry] = field(default_factory=list)

    async def run(self) -> Report:
        began = self.cluster.clock.monotonic()
        report = await self._resize(await self._ensure_healthy())
        timeline = sorted((*self.entries, *report.timeline), key=lambda entry: entry.at)
        return replace(report, timeline=tuple(timeline), elapsed_s=self.cluster.clock.monotonic() - began)

    async def _ensure_healthy(self) -> Report:
        """Recover from any interrupted resize and return a passing health report. Raises WrongState if unhealthy."""
        report = await self._verify(None)
        if not report.is_ready:
            try:
                is_resumed = await self._remove_failed_stores()
                is_resumed |= await self._recover_interrupted_resize()
            except RuntimeRefusal as refused:
                raise self._not_ready_error(report) from refused
            report = await self._verify(self.timeout_s if is_resumed else READY_S)
        if not report.is_ready:
            raise self._not_ready_error(report)
        return report

    async def _resize(self, report: Report) -> Report:
        await self._check_replicas()
        for step in (self._grow_pd, self._grow_tikv, self._set_replicas, self._shrink_tikv, self._shrink_pd):
            report = await step() or report
            if not report.is_ready:
                break
        return report

    # ---- Scaling out ----

    async def _grow_pd(self) -> Report | None:
        report = None
        while (there := len((await self._topology()).of_role(Role.PD))) < (self.size.pd or 0):
            self._log(f"adding PD {there + 1} of {self.size.pd}")
            report = await join(self.cluster, partial(self.resizing.add, Role.PD, there + 1), self.timeout_s)
            if not report.is_ready:
                self._suggest_scaling_back(ClusterSize(pd=there))
                break
        return report

    async def _grow_tikv(self) -> Report | None:
        there = len((await self._topology()).of_role(Role.TIKV))
        if self.size.tikv is None or self.size.tikv <= there:
            return None
        self._log(f"scaling TiKV from {there} to {self.size.tikv} stores")
        await self.resizing.add(Role.TIKV, self.size.tikv)
        report = await self._verify(self.timeout_s)
        if not report.is_ready:
            self._suggest_scaling_back(ClusterSize(tikv=there))
        return report

    def _suggest_scaling_back(self, size: ClusterSize) -> None:
        self._log(
            f"scaling out failed; to undo it: drillyard scale{size.as_cli_options}{format_name_option(self.name)}"
        )

    # ---- Replica count ----

    async def _check_replicas(self) -> None:
        """Raise WrongState if there would be fewer stores than replicas per region."""
        now = await self.pd.max_replicas()
        stores = self.size.tikv
        if stores is None or replicas_after_resize(await self._topology(), stores, now) <= stores:
            return
        command = f"drillyard act set setting=replication.max-replicas value={stores}{format_name_option(self.name)}"
        wrong = f"{stores} TiKV cannot hold {now} replicas of each region, as PD's max-replicas setting requires"
        raise WrongState(wrong, f"keep {now} TiKV stores, or lower the replica count first: `{command}`")

    async def _set_replicas(self) -> Report | None:
        """Set max-replicas to the default for the new cluster size, unless the user has customised it."""
        if self.size.tikv is None:
            return None
        now = await self.pd.max_replicas()
        wanted = replicas_after_resize(await self._topology(), self.size.tikv, now)
        if wanted == now:
            return None
        self._log(f"changing replicas per region from {now} to {wanted}")
        await self.pd.change_setting("replication.max-replicas", wanted)
        return await self._verify(self.timeout_s)

    # ---- Scaling in ----

    async def _shrink_tikv(self) -> Report | None:
        going = members_to_remove(await self._topology(), Role.TIKV, self.size.tikv)
        if not going:
            return None
        await self._remove_stores(going)
        return await self._verify(self.timeout_s)

    async def _remove_stores(self, going: Sequence[Member]) -> None:
        addresses = {member.address(Purpose.CLIENT): member.name for member in going}
        for store in await self._stores():
            if store.address in addresses and not store.is_tombstone and not store.is_leaving:
                await self.pd.remove_store(store.store_id)
        self._log(f"PD is moving regions from {', '.join(addresses.values())} to the other stores")
        await self._wait_until_drained(addresses)
        for member in going:
            self._log(f"removing {member.name}, which is now empty", member.name)
            await self.resizing.remove(member.name)
        await self.pd.remove_tombstones()

    async def _wait_until_drained(self, addresses: Mapping[str, str]) -> None:
        """Wait until the stores at these addresses are tombstones. Raises RuntimeRefusal if regions stop moving."""
        left: Mapping[str, int] | None = None

        async def has_moved() -> Mapping[str, int] | None:
            now: dict[str, int] = {}
            for store in await self._stores():  # a replaced member has two stores at the same address
                if (member := addresses.get(store.address)) and not store.is_tombstone:
                    now[member] = now.get(member, 0) + store.region_count
            return now if now != left else None

        while left != {}:
            found = await poll_until(has_moved, Deadline.after(self.cluster.clock, self.timeout_s), poll_s=POLL_S)
            counts = ", ".join(f"{regions} on {name}" for name, regions in (found or left or {}).items())
            if found is None:
                wrong = f"PD has not moved any region for {self.timeout_s:g} s; regions left: {counts}"
                again = f"`drillyard scale{self.size.as_cli_options}{format_name_option(self.name)}`"
                raise RuntimeRefusal(wrong, f"run {again} to keep waiting, or scale back to the old size to cancel")
            if found:
                self._log(f"regions left: {counts}")
            left = found

    async def _shrink_pd(self) -> Report | None:
        report = None
        for member in members_to_remove(await self._topology(), Role.PD, self.size.pd):
            left = len((await self._topology()).of_role(Role.PD)) - 1
            self._log(f"removing {member.name}, leaving {left} PD (quorum {quorum(left)})", member.name)
            await self.pd.remove_member(member.name, self.timeout_s)
            await self.resizing.remove(member.name)
            report = await self._verify(self.timeout_s)
            if not report.is_ready:
                break
        return report

    # ---- Undoing a failed scale-out ----

    async def _remove_failed_stores(self) -> bool:
        """Remove the surplus stores that never joined, or that exited while still empty. Return True if there were any.

        Members are removed from the end, so any working stores after a failed one are drained first.
        """
        deployment = await self.cluster.refresh()
        going = list(members_to_remove(deployment.topology, Role.TIKV, self.size.tikv))
        stores = await self._stores() if going else ()
        store_of = {member.name: store_at(stores, member.address(Purpose.CLIENT)) for member in going}

        def has_failed(name: str) -> bool:
            store = store_of[name]
            return store is None or not (deployment.member(name).running or store.region_count or store.is_tombstone)

        while going and not has_failed(going[-1].name):
            going.pop()
        if not going or not await self._knows_all_replicas(stores):
            return False
        for member in going:
            if store_at(await self._stores(), member.address(Purpose.CLIENT)) is None:
                await self._remove_unregistered_store(member)
            else:
                await self._check_replicas()
                await self._remove_stores([member])
        return True

    async def _knows_all_replicas(self, stores: Sequence[ObservedStore]) -> bool:
        """True if PD knows a region for every key, and all their replicas are on these stores.

        Only then is an unlisted store certain to be empty. A PD that was rebuilt has forgotten stores that hold data.
        """
        store_ids, start = {store.store_id for store in stores}, ""
        while regions := await self.pd.regions(REGIONS_PER_PAGE, bytes.fromhex(start)):
            for region in regions:
                if region["start_key"] != start or any(peer["store_id"] not in store_ids for peer in region["peers"]):
                    return False
                if not (start := region["end_key"]):
                    return True
        return False

    async def _remove_unregistered_store(self, member: Member) -> None:
        self._log(f"removing {member.name}, which never joined the cluster", member.name)
        with suppress(WrongState):  # it is not running
            await self.cluster.runtime.operate_member(self.name, member.name, Operation.STOP)
        if store_at(await self._stores(), member.address(Purpose.CLIENT)) is not None:  # it joined at the last moment
            with suppress(WrongState):
                await self.cluster.runtime.operate_member(self.name, member.name, Operation.START)
            await self._remove_stores([member])
        else:
            await self.resizing.remove(member.name)

    async def _cancel_pd_join(self, pd: Member) -> None:
        """Remove a PD from the member list if it announced itself but never started. Such an entry has no name."""
        for entry in (await self.pd.request("GET", "/members"))["members"]:
            if not entry.get("name") and pd.url(Purpose.PEER) in entry.get("peer_urls", ()):
                await self.pd.request("DELETE", f"/members/id/{entry['member_id']}")

    # ---- Recovering from an interrupted resize ----

    async def _recover_interrupted_resize(self) -> bool:
        """Clean up after an interrupted resize. Return True if there was anything to do.

        This deletes members that PD has already removed, cancels pending store removals, and starts members that were
        added but never started.
        """
        topology, stores = await self._topology(), await self._stores()
        deployment = await self.cluster.refresh()
        held_back = {member.name for member in deployment.members if member.is_held_back}
        is_resumed = False
        for member in members_to_remove(topology, Role.PD, self.size.pd):
            await self._cancel_pd_join(member)
        for member in reversed(topology.members):  # some runtimes can remove only the last member
            store = store_at(stores, member.address(Purpose.CLIENT))
            if member.role is Role.PD:
                is_gone = member.name not in held_back and await self._is_removed(member)
            else:
                is_gone = store is not None and store.is_tombstone
            if is_gone:
                self._log(f"removing {member.name}, which is not part of the cluster", member.name)
                await self.resizing.remove(member.name)
            elif member.role is Role.TIKV and store is not None and store.is_leaving:
                await self._cancel_store_removal(member.name, store.store_id)
            else:
                continue
            is_resumed = True
        for role in [one for one in Role if any(topology.member(name).role is one for name in held_back)]:
            self._log(f"starting the {role.title} members that an interrupted `scale` added")
            await self.resizing.add(role, 0)
            is_resumed = True
        return is_resumed

    async def _cancel_store_removal(self, name: str, store_id: int) -> None:
        """Cancel a store's removal.

        If PD has made the store a tombstone in the meantime, delete the member instead.
        """
        try:
            await self.pd.cancel_store_removal(store_id)
        except RuntimeRefusal:
            if not any(store.store_id == store_id and store.is_tombstone for store in await self._stores()):
                raise
            self._log(f"removing {name}, which has already left the cluster", name)
            await self.resizing.remove(name)
        else:
            self._log(f"cancelled the pending removal of {name}", name)

    async def _is_removed(self, pd: Member) -> bool:
        """True if the member `pd` has been removed from the PD cluster's member list.

        If the member is unlisted but running, it might be about to join. In that case the member is stopped and the
        list is checked again.
        """
        url = pd.url(Purpose.PEER)
        if url in await self._peer_urls():
            return False
        with suppress(WrongState):  # already stopped
            await self.cluster.runtime.operate_member(self.name, pd.name, Operation.STOP)
        if url not in await self._peer_urls():
            return True
        await self.cluster.runtime.operate_member(self.name, pd.name, Operation.START)
        return False

    def _not_ready_error(self, report: Report) -> WrongState:
        reason = report.trouble.text if report.trouble is not None else "a health check failed"
        wrong = f"cannot scale an unhealthy cluster: {reason}"
        return WrongState(wrong, f"run `drillyard diagnose{format_name_option(self.name)}` to find the cause")

    async def _stores(self) -> tuple[ObservedStore, ...]:
        return await self.pd.stores(with_tombstones=True)

    async def _peer_urls(self) -> set[str]:
        return {url for member in await self.pd.members() for url in member.peer_urls}

    async def _topology(self) -> Topology:
        return (await self.cluster.refresh()).topology

    async def _verify(self, wait_s: float | None) -> Report:
        return await verify(self.cluster.without_progress(), wait_s)

    def _log(self, text: str, member: str = "") -> None:
        self.entries.append(self.cluster.notify(text, member))
