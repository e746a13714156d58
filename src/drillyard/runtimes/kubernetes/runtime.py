"""Runtime that runs members as pods, with one cluster in each namespace.

The user must name a context explicitly, and kubectl's current context is never used. Member state is always queried
from Kubernetes. Stores start once PD serves timestamps. Creating or deleting objects runs to completion even if the
caller is cancelled.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import secrets
from collections.abc import AsyncGenerator, AsyncIterator, Mapping
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from dataclasses import replace
from functools import partial
from typing import NoReturn

from msgspec import structs

from drillyard.errors import Misuse, NoSuchDeployment, NotSupported, PlanDiffers, PlanUnreadable, RuntimeRefusal
from drillyard.model.deployment import (
    Deployment,
    LogTail,
    MemberEvent,
    Operation,
    StopReport,
    format_name_option,
    removal_command,
)
from drillyard.model.member import DeployedMember
from drillyard.model.resize import has_same_members, with_kept_memberships
from drillyard.model.topology import Topology
from drillyard.runtimes import plan_files
from drillyard.runtimes.cluster_ids import read_cluster_id
from drillyard.runtimes.contract import AttachRequest, MemberRoute, Notify, UpRequest
from drillyard.runtimes.home import Home, remove_data
from drillyard.runtimes.kubernetes import adopted, kubeconfig, manifests, ownership, plans, pod_logs, records, volumes
from drillyard.runtimes.kubernetes.api import KubernetesApi, KubernetesRefused
from drillyard.runtimes.kubernetes.forwarding import forward_ports
from drillyard.runtimes.kubernetes.members import PodControl
from drillyard.runtimes.kubernetes.namespace import Namespace
from drillyard.runtimes.kubernetes.ownership import CLAIMS
from drillyard.runtimes.kubernetes.plans import KubeLocation, KubernetesPlan
from drillyard.runtimes.kubernetes.pod_settings import PodSettings, resolve_settings
from drillyard.runtimes.kubernetes.resizing import PodResizer
from drillyard.runtimes.registry import KUBERNETES
from drillyard.system.locks import command_lock
from drillyard.system.waiting import CLOCK, run_shielded

CONTEXT, NAMESPACE = "DRILLYARD_CONTEXT", "DRILLYARD_NAMESPACE"
WATCH_RETRY_S = 1.0


def create(home: Home) -> KubernetesRuntime:
    return KubernetesRuntime(home)


class KubernetesRuntime:
    def __init__(self, home: Home) -> None:
        self.home = home
        self._namespaces: dict[tuple[str, KubeLocation], Namespace] = {}
        self._adopted: dict[tuple[str, KubeLocation], adopted.AdoptedCluster] = {}
        self._requests: dict[str, UpRequest] = {}  # passed from `prepare` to `start`, by cluster name

    def load_plan(self, name: str) -> KubernetesPlan | None:
        return plans.load(self.home.directory(name))

    def _namespace_for(self, plan: KubernetesPlan) -> Namespace:
        namespace = self._namespaces.setdefault((plan.name, plan.place), Namespace(KubernetesApi(plan.place), plan))
        namespace.plan = plan
        return namespace

    def _load_namespace(self, name: str) -> Namespace:
        """Return the cluster's namespace with a freshly loaded plan."""
        if (plan := self.load_plan(name)) is None:
            raise NoSuchDeployment(name, self.home.cluster_names())
        return self._namespace_for(plan)

    def _managed_namespace(self, name: str) -> Namespace:
        """Return the cluster's namespace for modification. Raises NotSupported if the cluster was adopted."""
        if (namespace := self._load_namespace(name)).plan.is_attached:
            raise NotSupported(f"{name} was adopted, so Drillyard does not manage its pods", "use kubectl")
        return namespace

    # ---- Planning and starting ----

    async def prepare(self, request: UpRequest) -> KubernetesPlan:
        name, before = request.name, self.load_plan(request.name)
        if before is not None and before.is_attached:
            return (
                before
                if request == UpRequest(name, timeout_s=request.timeout_s)
                else self._managed_namespace(name).plan
            )
        if request.pd_binary or request.tikv_binary or request.port is not None:
            raise Misuse(
                "the Kubernetes runtime does not support server executables or --port",
                "remove those options, and select the servers with `--pd-image` and `--tikv-image`",
            )
        if before is not None:
            _check_same_location(before, request)
        usual = before.requested_topology if before else Topology.of(profile=KUBERNETES.profile)
        asked = request.topology or usual
        asked = with_kept_memberships(asked, usual) if has_same_members(asked, usual) else asked
        manifests.pod_topology(name, asked)  # rejects settings that pods do not support
        settings = resolve_settings(before.settings if before else PodSettings(), request.images)
        if before is None:
            existing = os.environ.get(NAMESPACE) or None if request.namespace is None else request.namespace
            namespace = manifests.namespace_of(name) if existing is None else manifests.check_namespace(existing)
            settings = structs.replace(settings, is_user_tentative=existing is None and not os.environ.get("POD_USER"))
            place, owner = _resolve_location(request.context, namespace), secrets.token_hex(8)
            plan = KubernetesPlan(
                self.home.directory(name), place, asked, settings, owner=owner, owns_namespace=existing is None
            )
            await self._namespace_for(plan).check_available()
        else:
            plan = structs.replace(before, asked=asked, settings=settings)
            if plan != before:
                await self._check_change(before, asked)
        if plan != before:
            with self.home.planning_lock():
                plans.save(plan)
        self._requests[name] = request
        return plan

    async def _check_change(self, before: KubernetesPlan, asked: Topology) -> None:
        if (await self.deployment(before.name)).is_up:
            raise plan_files.already_running_error(before.name, before.requested_topology, asked)
        is_same = manifests.pod_names(before.requested_topology) == manifests.pod_names(asked)
        if not is_same and await self.has_data(before.name):
            raise plan_files.different_members_error(before.name, before.requested_topology, asked)

    async def start(self, plan: KubernetesPlan, notify: Notify) -> Deployment:
        request = self._requests.pop(plan.name, UpRequest(plan.name))
        if request.relays:
            notify("warning: --relays has no effect on Kubernetes")
        with command_lock(plan.directory, "start"):
            namespace = self._managed_namespace(plan.name)
            await namespace.check_permissions()
            notify(f"namespace {plan.place.namespace} in context {plan.place.context}")
            await _recreate_objects(namespace, namespace.plan.settings)
        # The wait is outside the lock, so that `down` works while an image is being pulled.
        is_undecided = plan.settings.is_user_tentative
        if is_undecided and (is_writable := await volumes.probe_write_access(namespace, request.timeout_s)) is not None:
            settings = structs.replace(plan.settings, is_user_tentative=False)
            if is_writable:
                plans.update(plan.directory, lambda now: structs.replace(now, settings=settings))
            else:
                notify(f"warning: user {settings.user} cannot write to the volumes; restarting with POD_USER=0")
                with command_lock(plan.directory, "start"):
                    await _recreate_objects(namespace, structs.replace(settings, user=0))
        return await self.deployment(plan.name)

    async def start_remaining(self, name: str) -> None:
        if (namespace := self._managed_namespace(name)).plan.holds_stores:
            await namespace.apply(lambda now: structs.replace(now, holds_stores=False))

    async def adopt_pods(
        self,
        cluster: str,
        name: str,
        context: str | None,
        namespace: str | None,
        tls_paths: tuple[str, str, str] | None,
    ) -> None:
        if name in self.home.cluster_names():
            raise Misuse(f"cluster {name!r} already exists", "choose another name")
        place = _resolve_location(context, "default" if namespace is None else manifests.check_namespace(namespace))
        candidates = [place.namespace]
        if namespace is None:
            preferred = kubeconfig.load_context(place.kubeconfig, place.context).namespace or "default"
            candidates = [manifests.check_namespace(preferred), "default", manifests.namespace_of(cluster)]
        api = KubernetesApi(place)
        api, adoption = await adopted.find(map(api.in_namespace, dict.fromkeys(candidates)), cluster, tls_paths)
        plan = KubernetesPlan(self.home.directory(name), api.place, adoption=adoption)
        self._namespaces[name, api.place] = Namespace(api, plan)  # avoids a second login
        _ = plan.topology  # validates the members
        with self.home.planning_lock():
            plans.save(plan)

    async def attach(self, request: AttachRequest) -> None:
        """Set the permissions of an adopted cluster."""
        plan = self._load_namespace(request.name).plan
        if plan.adoption is None or request.pd or request.tls_paths:
            raise Misuse(f"cluster {request.name!r} already exists", "choose another name")
        plans.update(
            plan.directory, lambda now: now.with_adoption(may_write=request.may_write, may_act=request.may_act)
        )

    # ---- Status and logs ----

    async def deployment(self, name: str) -> Deployment:
        namespace = self._load_namespace(name)
        if not (plan := namespace.plan).is_attached:
            return await namespace.deployment()
        cluster = self._adopted.setdefault((name, plan.place), adopted.AdoptedCluster(namespace.api))
        return await cluster.deployment(plan, read_cluster_id(plan.directory))

    async def watch(self, name: str) -> AsyncGenerator[MemberEvent, None]:
        """Yield member events by rereading the cluster's state whenever a pod changes."""
        namespace, before, changed = self._load_namespace(name), None, asyncio.Event()

        async def listen() -> None:
            while True:
                with contextlib.suppress(RuntimeRefusal):  # status queries will report the same error
                    async for _ in namespace.api.watch_pods(namespace.plan.labels):
                        changed.set()
                await asyncio.sleep(WATCH_RETRY_S)

        listening = asyncio.create_task(listen())
        try:
            while True:
                changed.clear()
                with contextlib.suppress(KubernetesRefused):
                    now = await self.deployment(name)
                    for event in records.events_between(before, now, CLOCK.now()):
                        yield event
                    before = now
                await changed.wait()
        except NoSuchDeployment:
            return
        finally:
            listening.cancel()
            await asyncio.gather(listening, return_exceptions=True)

    async def log_tails(self, name: str, member: str, lines: int, ended_at: float | None = None) -> tuple[LogTail, ...]:
        return (await pod_logs.tail(self._load_namespace(name), member, lines, of_end=ended_at is not None),)

    async def follow_logs(self, name: str, member: str | None) -> AsyncGenerator[tuple[str, str], None]:
        deployment = await self.deployment(name)
        chosen = [one.name for one in (deployment.members if member is None else (deployment.member(member),))]
        async with contextlib.aclosing(pod_logs.follow(partial(self._load_namespace, name), chosen)) as lines:
            async for line in lines:
                yield line

    async def diagnostics(self, name: str) -> Mapping[str, bytes]:
        return await pod_logs.diagnostics(self._load_namespace(name))

    async def has_data(self, name: str) -> bool:
        return bool(await self._load_namespace(name).list_owned(CLAIMS))

    @asynccontextmanager
    async def open_route(self, deployment: Deployment, *, is_for_clients: bool = False) -> AsyncIterator[MemberRoute]:
        namespace = self._load_namespace(deployment.name)
        names = namespace.plan.pods
        members = (member for member in deployment.members if member.name in names)
        pods = {address: names[member.name] for member in members for address in member.addresses.values()}
        async with forward_ports(namespace.api, pods, is_for_clients=is_for_clients) as reach:
            reach.refresh(deployment)
            yield reach

    def forward(self, deployment: Deployment) -> AbstractAsyncContextManager[MemberRoute]:
        return self.open_route(deployment, is_for_clients=True)

    async def direct_route(self, deployment: Deployment) -> None:
        return None

    # ---- Member operations and faults ----

    async def operate_member(self, name: str, member: str, operation: Operation) -> DeployedMember:
        return await self.process_control(name).operate_member(member, operation)

    async def prepare_faults(self) -> None:
        """Do nothing: faults need only the shell in each member's container."""

    def process_control(self, name: str) -> PodControl:
        return PodControl(partial(self._managed_namespace, name))

    disk_control = process_control

    def resizer(self, name: str) -> PodResizer:
        return PodResizer(partial(self._managed_namespace, name))

    def _unsupported(self, name: str) -> NoReturn:
        raise NotSupported("the Kubernetes runtime does not support this fault", "use --runtime local")

    link_control = stray_processes = clock_control = _unsupported

    # ---- Teardown ----

    async def stop(self, name: str, *, delete_data: bool = False) -> StopReport:
        directory = self.home.directory(name)
        try:
            namespace = self._load_namespace(name)
        except PlanUnreadable as damaged:
            fix = (
                f"use kubectl to delete the objects labelled {manifests.INSTANCE}={manifests.namespace_of(name)}, "
                f"then delete the directory {directory}"
            )
            raise RuntimeRefusal(f"{damaged.problem}, so the cluster's Kubernetes context is unknown", fix) from damaged
        if namespace.plan.is_attached:
            if delete_data:
                fix = f"run `drillyard down{format_name_option(name)}` to detach it"
                raise NotSupported(f"{name} was adopted, so Drillyard never deletes its data", fix)
            return StopReport(name, (), (), kept=remove_data(directory, StopReport(name, (), ())).kept)
        with command_lock(directory, "stop"):
            return await run_shielded(self._take_down(namespace, delete_data=delete_data))

    async def _take_down(self, namespace: Namespace, *, delete_data: bool) -> StopReport:
        plan = namespace.plan
        is_there = await ownership.is_claimed(namespace.api, plan)
        deployment = await namespace.deployment() if is_there else None
        members = deployment.members if deployment else ()
        for member in members:
            if member.paused:
                await self.process_control(plan.name).operate_member(member.name, Operation.RESUME)
        if is_there and not delete_data:
            await pod_logs.save_logs(namespace)
        left, kept = await namespace.remove(with_data=delete_data) if is_there else ([], [])
        if not is_there and not plan.owns_namespace:
            kept = [f"everything in namespace {plan.place.namespace}, because this cluster has no owner record there"]
        stopped = tuple(one.name for one in members if one.running)
        pods = tuple(one.container.name for one in members if one.container)
        report = StopReport(plan.name, stopped, (), left_objects=tuple(left), checked_containers=pods)
        report = remove_data(plan.directory, report) if delete_data and not left else report
        return replace(report, kept=(*report.kept, *kept))


async def _recreate_objects(namespace: Namespace, settings: PodSettings) -> None:
    if await ownership.is_claimed(namespace.api, namespace.plan):
        await run_shielded(namespace.remove(with_data=False))  # clear any stopped or stuck pods
    await run_shielded(
        namespace.apply(lambda now: structs.replace(now, settings=settings, holds_stores=True), is_start=True)
    )


def _check_same_location(before: KubernetesPlan, request: UpRequest) -> None:
    place = before.place
    if request.context not in (None, place.context) or request.namespace not in (None, place.namespace):
        raise PlanDiffers(
            f"cluster {before.name!r} already exists in context {place.context!r}, namespace {place.namespace}",
            f"use another name, or remove the cluster and its data first ({removal_command(before.name)})",
        )


def _resolve_location(context: str | None, namespace: str) -> KubeLocation:
    return KubeLocation(kubeconfig.search_path(), context or os.environ.get(CONTEXT, ""), namespace)
