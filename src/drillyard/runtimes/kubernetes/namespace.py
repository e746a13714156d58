"""Create, inspect and delete a cluster's Kubernetes objects.

Only objects that belong to the cluster are changed; see `ownership`.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import ExitStack, asynccontextmanager, suppress
from dataclasses import replace

from drillyard.errors import Busy, MissingPermission, Misuse, WrongState
from drillyard.model.deployment import ContainerNetwork, Deployment, Operation
from drillyard.model.member import EMULATED, REAL, DeployedMember, EndedBy, Exit
from drillyard.model.topology import Role
from drillyard.runtimes.kubernetes import manifests, ownership, plans, records
from drillyard.runtimes.kubernetes.api import KubernetesApi
from drillyard.runtimes.kubernetes.forwarding import loopback_address_for
from drillyard.runtimes.kubernetes.manifests import COMPONENT, Object
from drillyard.runtimes.kubernetes.ownership import CLAIMS, MANAGED_KINDS, OWNER, RELEASED
from drillyard.runtimes.kubernetes.plans import KubernetesPlan
from drillyard.runtimes.registry import KUBERNETES
from drillyard.system import locks
from drillyard.system.waiting import CLOCK, Deadline, poll_until

POLL_S = 0.3
DELETE_TIMEOUT_S = 120.0
APPLY_LOCK, STOP_LOCK = "apply.lock", "stop.lock"  # lock files in the cluster directory
PROVISION_TIMEOUT_S = 45.0  # time allowed for dynamic volume provisioning
PERMISSIONS = {
    "namespaces": ("get", "create", "patch", "delete"),
    **dict.fromkeys(MANAGED_KINDS, ("get", "list", "create", "patch", "delete")),
    CLAIMS: ("list", "delete"),
    "pods": ("get", "list", "watch", "patch", "delete"),
    "pods/log": ("get",),
    **dict.fromkeys(("pods/exec", "pods/portforward"), ("get", "create")),
    "events": ("list",),
}


def network_of(plan: KubernetesPlan) -> ContainerNetwork:
    hosts = {member.host: loopback_address_for(member.host) for member in plan.topology.members}
    return ContainerNetwork(plan.place.namespace, hosts, is_forwarded=True)


class Namespace:
    def __init__(self, api: KubernetesApi, plan: KubernetesPlan) -> None:
        self.api = api
        self.plan = plan
        self._checked_pod_uids: set[str] = set()  # the pod UIDs at the last namespace ownership check

    async def list_owned(self, plural: str, role: Role | None = None) -> dict[str, Object]:
        plan = self.plan
        found = await self.api.list(plural, plan.labels | ({COMPONENT: role.value} if role else {}))
        return {name: one for name, one in found.items() if plan.is_attached or ownership.is_owned(plan, plural, one)}

    async def fetch_owner_record(self) -> Object | None:
        return await ownership.fetch_record(self.api, self.plan)

    async def check_permissions(self) -> None:
        resources = [one for one in PERMISSIONS if self.plan.owns_namespace or one != "namespaces"]
        asked = [(verb, resource) for resource in resources for verb in PERMISSIONS[resource]]
        # send the first request alone, so that a credential plugin that fails is not run for every request
        first = await self.api.is_allowed(*asked[0])
        answers = [first, *await asyncio.gather(*(self.api.is_allowed(*one) for one in asked[1:]))]
        if missing := [" ".join(one) for one, may in zip(asked, answers, strict=True) if not may]:
            permissions = ", ".join(missing)
            raise MissingPermission(
                f"the user of context {self.plan.place.context!r} lacks permission to {permissions}"
            )

    async def check_available(self) -> None:
        """Raise an error if a new cluster cannot be created in the namespace."""
        await self.check_permissions()
        name = self.plan.place.namespace
        with suppress(MissingPermission):  # a user may be unable to read the namespace that they work in
            if not self.plan.owns_namespace and await self.api.get("namespaces", name) is None:
                raise Misuse(f"namespace {name} does not exist", "create it, or omit --namespace")
        await ownership.check_names_are_free(self.api, self.plan)

    # ---- Creating and updating ----

    @asynccontextmanager
    async def _apply_lock(self) -> AsyncIterator[None]:
        """Hold the lock that serialises object creation and deletion. Raises Busy on timeout."""
        deadline = Deadline.after(CLOCK, DELETE_TIMEOUT_S)
        with ExitStack() as held:
            while True:
                try:
                    held.enter_context(locks.hold_lock(self.plan.directory / APPLY_LOCK, 0.0))
                    break
                except Busy:
                    if not deadline.left_s:
                        raise
                await asyncio.sleep(POLL_S)
            yield

    async def apply(
        self, change: Callable[[KubernetesPlan], KubernetesPlan] = lambda plan: plan, *, is_start: bool = False
    ) -> None:
        """Apply `change` to the plan and update the Kubernetes objects to match.

        Raises WrongState if the cluster is down, unless `is_start` is set.
        """
        async with self._apply_lock():
            if not is_start and not await self.list_owned("statefulsets"):
                raise WrongState(f"{self.plan.name} was taken down during the operation", "see `drillyard status`")
            self.plan = plan = plans.update(self.plan.directory, change)
            await ownership.claim(self.api, plan)
            for one in manifests.build_objects(plan.name, plan.requested_topology, plan.settings, plan.place.namespace):
                if plan.holds_stores and (one["kind"], one["metadata"]["name"]) == ("StatefulSet", Role.TIKV.value):
                    one["spec"]["replicas"] = 0
                await self.api.apply(one)

    # ---- Status ----

    async def deployment(self) -> Deployment:
        plan, is_applying = self.plan, locks.is_held(self.plan.directory / APPLY_LOCK)
        pods = await self.list_owned("pods")
        if not pods.keys().isdisjoint(plan.pods.values()) and self._checked_pod_uids != _uids(pods):
            await self.fetch_owner_record()  # a cluster from another home directory could have the same labels
            self._checked_pod_uids = _uids(pods)
        topology, names, now = plan.topology, plan.pods, CLOCK.now()
        sets = await self.list_owned("statefulsets") if not pods.keys() >= set(names.values()) else {}
        members = []
        for member in topology.members:
            planned = DeployedMember(
                member.name, member.role, _server_kind(plan, member.role), addresses=member.addresses
            )
            planned = replace(planned, abilities=KUBERNETES.abilities[planned.kind])
            if (pod := pods.get(names[member.name])) is not None:
                members.append(await self._check_volume_claim(records.build_member(planned, pod, now), pod, now))
            elif (own := sets.get(member.role.value)) is None or (plan.holds_stores and member.role is Role.TIKV):
                members.append(replace(planned, running=False, starts=0))
            elif int(names[member.name].rpartition("-")[2]) >= own["spec"]["replicas"] and not is_applying:
                members.append(replace(planned, running=False, exit=Exit(None, None, False, 1.0, by=EndedBy.REMOVED)))
            else:
                members.append(await self._explain_missing_pod(planned, own, now))
        return Deployment(
            name=plan.name,
            runtime=KUBERNETES.name,
            abilities=frozenset(Operation),
            directory=plan.directory,
            topology=topology,
            members=tuple(members),
            keeper_pid=None,
            started_at=min((member.started_at for member in members if member.started_at), default=None),
            is_stopping=locks.is_held(plan.directory / STOP_LOCK),
            network=network_of(plan),
            poll_s=POLL_S,
        )

    async def _check_volume_claim(self, member: DeployedMember, pod: Object, now: float) -> DeployedMember:
        """Mark the member as failed if its volume claim is stuck in Pending.

        The pod's own status does not reveal this problem.
        """
        made_at = records.created_at(pod)
        if member.pending and not pod["spec"].get("nodeName") and now - made_at >= PROVISION_TIMEOUT_S:
            name = f"{manifests.CLAIM}-{pod['metadata']['name']}"
            if (await self.list_owned(CLAIMS)).get(name, {}).get("status", {}).get("phase") == "Pending":
                end = Exit(
                    None, None, False, made_at, by=EndedBy.UNBOUND, error=f"volume claim {name} is still Pending"
                )
                return replace(member, running=False, pending="", exit=end)
        return member

    async def _explain_missing_pod(self, member: DeployedMember, stateful_set: Object, now: float) -> DeployedMember:
        about = f"reason=FailedCreate,involvedObject.uid={stateful_set['metadata']['uid']}"
        for event in (await self.api.list("events", fieldSelector=about)).values():
            pod = records.rejected_pod(event, stateful_set, now)
            if pod in self.plan.pods.values() and await self.api.get("pods", pod) is None:
                end = Exit(None, None, False, now, by=EndedBy.REJECTED, error=records.rejection_reason(event))
                return replace(member, running=False, exit=end)
        return records.mark_starting(member, "its pod is being created", now)

    # ---- Teardown ----

    async def remove(self, *, with_data: bool) -> tuple[list[str], list[str]]:
        """Delete the cluster's objects, stores before PD.

        Return two lists: the objects that could not be deleted, and the objects that were kept on purpose.
        """
        async with self._apply_lock():
            with locks.hold_lock(self.plan.directory / STOP_LOCK):
                return await self._remove(with_data=with_data)

    async def _remove(self, *, with_data: bool) -> tuple[list[str], list[str]]:
        sets, left = await self.list_owned("statefulsets"), []
        for role in reversed(Role):
            if role.value in sets:
                await self.api.delete("statefulsets", sets[role.value])
            for pod in (await self.list_owned("pods", role)).values():
                await self.api.delete("pods", pod, 1 if with_data else None)
            left += await self._wait_until_deleted("pods", role, quickly=with_data)
        for plural in (*MANAGED_KINDS, CLAIMS) if with_data else MANAGED_KINDS:
            for one in (await self.list_owned(plural)).values():
                await self.api.delete(plural, one)
            left += await self._wait_until_deleted(plural)
        kept = [f"claim {name}" for name in await self.list_owned(CLAIMS) if not with_data]
        return await self._release_namespace() if with_data and not left else (left, kept)

    async def _wait_until_deleted(self, plural: str, role: Role | None = None, *, quickly: bool = False) -> list[str]:
        found: dict[str, Object] = {}

        async def is_gone() -> bool | None:
            nonlocal found
            found = await self.list_owned(plural, role)
            for one in found.values():  # a StatefulSet that has just been deleted can still create a pod
                if "deletionTimestamp" not in one["metadata"]:
                    await self.api.delete(plural, one, 1 if quickly else None)
            return not found or None

        await poll_until(is_gone, Deadline.after(CLOCK, DELETE_TIMEOUT_S), poll_s=POLL_S)
        return [f"{plural}/{name}" for name in found]

    async def _release_namespace(self) -> tuple[list[str], list[str]]:
        """Give up the emptied namespace. Delete it if Drillyard created it and it certainly holds nothing else."""

        async def is_gone() -> bool | None:
            return await self.fetch_owner_record() is None or None

        title = f"namespace {self.plan.place.namespace}"
        if (record := await self.fetch_owner_record()) is None:
            return [], []
        if not self.plan.owns_namespace:
            await self.api.delete("configmaps", record)
            return [], [f"{title}, because Drillyard did not create it"]
        if reason := await ownership.reason_to_keep_namespace(self.api, self.plan):
            await self.api.annotate("namespaces", record, {OWNER: RELEASED})
            return [], [f"{title}, because {reason}"]
        await self.api.delete("namespaces", record)
        return [] if await poll_until(is_gone, Deadline.after(CLOCK, DELETE_TIMEOUT_S), poll_s=POLL_S) else [title], []


def _uids(objects: dict[str, Object]) -> set[str]:
    return {one["metadata"]["uid"] for one in objects.values()}


def _server_kind(plan: KubernetesPlan, role: Role) -> str:
    """Guess from the image name whether the server is emulated, since Kubernetes does not expose image labels.

    `verify` gets the definitive answer from the servers themselves.
    """
    return EMULATED if "-emulator" in plan.settings.images[role] else REAL
