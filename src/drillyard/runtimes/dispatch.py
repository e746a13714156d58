"""Dispatch each call to the runtime that manages the named cluster.

Within a Drillyard home directory, each cluster name belongs to exactly one runtime.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import AsyncIterator, Mapping
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from dataclasses import replace
from pathlib import Path
from typing import cast

from drillyard.errors import Misuse, PlanDiffers, PlanUnreadable, RuntimeRefusal
from drillyard.model.deployment import Deployment, LogTail, MemberEvent, Operation, StopReport, removal_command
from drillyard.model.member import DeployedMember
from drillyard.model.topology import Role
from drillyard.runtimes import registry
from drillyard.runtimes.contract import (
    AttachRequest,
    ClockControl,
    ClusterResizer,
    ContainerImages,
    DiskControl,
    LinkControl,
    MemberRoute,
    Notify,
    ProcessControl,
    Runtime,
    StoredPlan,
    StrayProcesses,
    SupportsAdopt,
    SupportsAttach,
    SupportsKubeContexts,
    UpRequest,
)
from drillyard.runtimes.home import Home
from drillyard.runtimes.owners import OrphanedCluster
from drillyard.runtimes.registry import RuntimeEntry


class RuntimeDispatcher:
    """A single interface to all runtimes.

    To replace a default runtime, pass `made`, a mapping from runtime name to runtime instance.
    """

    def __init__(self, home: Path | None = None, **made: Runtime) -> None:
        self.home = Home(home)
        self._instances = made
        self._last_found: dict[str, tuple[RuntimeEntry, str]] = {}  # cluster name -> its runtime and plan file

    def _get_runtime(self, entry: RuntimeEntry) -> Runtime:
        if entry.name not in self._instances:
            self._instances[entry.name] = entry.module("runtime").create(self.home)
        return self._instances[entry.name]

    def _runtime_for_cluster(self, name: str) -> Runtime:
        entry, plan_file = self._last_found.get(name, (registry.DEFAULT, ""))
        if not os.access(plan_file, os.F_OK):  # the cluster is new, or was removed and perhaps recreated elsewhere
            entry = registry.entry_for_directory(directory := self.home.directory(name))
            self._last_found[name] = entry, str(directory / entry.plan_file)
        return self._get_runtime(entry)

    def load_plan(self, name: str) -> StoredPlan | None:
        return self._runtime_for_cluster(name).load_plan(name)

    def cluster_names(self) -> tuple[str, ...]:
        return self.home.cluster_names()

    def own_cluster(self, name: str, *, may_exist: bool = False) -> AbstractContextManager[None]:
        return self.home.own_cluster(name, may_exist=may_exist)

    def orphans(self) -> tuple[OrphanedCluster, ...]:
        return self.home.orphans()

    async def install_servers(self, request: UpRequest) -> UpRequest:
        """Return the request with its version replaced by server binaries, if its runtime runs binaries.

        Call this before `prepare`, and before starting any timer, because it may download for minutes. A binary in
        the request takes precedence over the version. Raises Misuse or ExecutableUnusable.
        """
        if request.version is None or not self._choose_entry(request).runs_binaries:
            return request
        if request.images not in (None, ContainerImages.of_version(request.version)):
            return request  # `prepare` rejects container images, so there is no point in downloading
        from drillyard.runtimes import tiup

        given = {Role.PD: request.pd_binary, Role.TIKV: request.tikv_binary}
        binaries = given | await tiup.install(request.version, [role for role in Role if given[role] is None])
        return replace(request, version=None, images=None, pd_binary=binaries[Role.PD], tikv_binary=binaries[Role.TIKV])

    async def prepare(self, request: UpRequest) -> StoredPlan:
        """Load or create the cluster's plan. Raises Misuse or PortTaken."""
        return await self._get_runtime(self._choose_entry(request)).prepare(request)

    def _choose_entry(self, request: UpRequest) -> registry.RuntimeEntry:
        there = registry.entry_for_directory(self.home.directory(request.name))
        chosen = there if request.runtime is None else registry.entry_named(request.runtime)
        if chosen is not there and request.name in self.cluster_names():
            fix = f"use another name, or remove the cluster and its data first ({removal_command(request.name)})"
            raise PlanDiffers(f"cluster {request.name!r} already exists on the {there.name} runtime", fix)
        for option, value in (("--context", request.context), ("--namespace", request.namespace)):
            if value is not None and not chosen.has_contexts:
                raise Misuse(f"the {chosen.name} runtime does not support {option}", "add --runtime kubernetes")
        return chosen

    async def start(self, plan: StoredPlan, notify: Notify = lambda _: None) -> Deployment:
        self.home.clear_dead_owner(plan.name)
        return await self._runtime_for_cluster(plan.name).start(plan, notify)

    async def prepare_faults(self, runtime: str | None = None) -> None:
        await self._get_runtime(registry.entry_named(runtime)).prepare_faults()

    async def adopt(self, project: str, name: str) -> Deployment:
        entry = next(entry for entry in registry.RUNTIMES.values() if entry.can_adopt)
        return await cast(SupportsAdopt, self._get_runtime(entry)).adopt(project, name)

    async def attach(self, request: AttachRequest) -> None:
        runtime = (
            self._runtime_for_cluster(request.name)
            if self.is_attached(request.name)
            else self._get_runtime(registry.ATTACHED)
        )
        if request.address_map and runtime is not self._get_runtime(registry.ATTACHED):
            raise Misuse(f"{request.name!r} is adopted, so Drillyard forwards its ports itself", "omit --map-address")
        await cast(SupportsAttach, runtime).attach(request)

    async def adopt_pods(
        self,
        cluster: str,
        name: str,
        context: str | None,
        namespace: str | None,
        tls_paths: tuple[str, str, str] | None,
    ) -> None:
        await cast(SupportsKubeContexts, self._get_runtime(registry.KUBERNETES)).adopt_pods(
            cluster, name, context, namespace, tls_paths
        )

    def forward(self, deployment: Deployment) -> AbstractAsyncContextManager[MemberRoute]:
        """Forward the members' ports to this machine. Requires `ContainerNetwork.is_forwarded`."""
        return cast(SupportsKubeContexts, self._runtime_for_cluster(deployment.name)).forward(deployment)

    def is_attached(self, name: str) -> bool:
        """True if the cluster is externally managed. Reads only local files."""
        entry = registry.entry_for_directory(self.home.directory(name))
        with contextlib.suppress(PlanUnreadable):
            return entry.is_attached or (entry.has_contexts and getattr(self.load_plan(name), "is_attached", False))
        return False

    async def list(self) -> tuple[Deployment, ...]:
        """Return every cluster whose state can be read. Use `cluster_names` to include unreadable clusters."""
        found = []
        for name in self.cluster_names():
            with contextlib.suppress(RuntimeRefusal):
                found.append(await self.deployment(name))
        return tuple(found)

    # ---- Calls delegated to the cluster's runtime ----

    async def deployment(self, name: str) -> Deployment:
        return await self._runtime_for_cluster(name).deployment(name)

    async def start_remaining(self, name: str) -> None:
        await self._runtime_for_cluster(name).start_remaining(name)

    async def operate_member(self, name: str, member: str, operation: Operation) -> DeployedMember:
        return await self._runtime_for_cluster(name).operate_member(name, member, operation)

    async def stop(self, name: str, *, delete_data: bool = False) -> StopReport:
        return await self._runtime_for_cluster(name).stop(name, delete_data=delete_data)

    def watch(self, name: str) -> AsyncIterator[MemberEvent]:
        return self._runtime_for_cluster(name).watch(name)

    async def log_tails(self, name: str, member: str, lines: int, ended_at: float | None = None) -> tuple[LogTail, ...]:
        return await self._runtime_for_cluster(name).log_tails(name, member, lines, ended_at)

    def follow_logs(self, name: str, member: str | None) -> AsyncIterator[tuple[str, str]]:
        return self._runtime_for_cluster(name).follow_logs(name, member)

    async def diagnostics(self, name: str) -> Mapping[str, bytes]:
        return await self._runtime_for_cluster(name).diagnostics(name)

    def resizer(self, name: str) -> ClusterResizer:
        return self._runtime_for_cluster(name).resizer(name)

    async def has_data(self, name: str) -> bool:
        return await self._runtime_for_cluster(name).has_data(name)

    def open_route(self, deployment: Deployment) -> AbstractAsyncContextManager[MemberRoute]:
        return self._runtime_for_cluster(deployment.name).open_route(deployment)

    async def direct_route(self, deployment: Deployment) -> MemberRoute | None:
        return await self._runtime_for_cluster(deployment.name).direct_route(deployment)

    def process_control(self, name: str) -> ProcessControl:
        return self._runtime_for_cluster(name).process_control(name)

    def link_control(self, name: str) -> LinkControl:
        return self._runtime_for_cluster(name).link_control(name)

    def disk_control(self, name: str) -> DiskControl:
        return self._runtime_for_cluster(name).disk_control(name)

    def stray_processes(self, name: str) -> StrayProcesses:
        return self._runtime_for_cluster(name).stray_processes(name)

    def clock_control(self, name: str) -> ClockControl:
        return self._runtime_for_cluster(name).clock_control(name)
