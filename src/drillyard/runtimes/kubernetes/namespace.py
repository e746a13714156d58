"""Create, inspect and delete a cluster's Kubernetes objects.

Objects without the cluster's labels are never changed.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import ExitStack, asynccontextmanager
from dataclasses import replace

from drillyard.errors import Busy, MissingPermission, PlanDiffers, WrongState
from drillyard.model.deployment import Deployment, Network, Operation
from drillyard.model.member import EMULATED, REAL, DeployedMember, EndedBy, Exit
from drillyard.model.topology import Role
from drillyard.runtimes.kubernetes import manifests, plans, records
from drillyard.runtimes.kubernetes.api import GROUPS, Api, plural_of
from drillyard.runtimes.kubernetes.forwarding import local_host
from drillyard.runtimes.kubernetes.manifests import COMPONENT, Object
from drillyard.runtimes.kubernetes.plans import KubernetesPlan
from drillyard.runtimes.registry import KUBERNETES
from drillyard.system import locks
from drillyard.system.waiting import CLOCK, Deadline, until

POLL_S = 0.3
GONE_S = 120.0
APPLYING, STOPPING = "apply.lock", "stop.lock"  # lock files in the cluster directory
# The namespace annotation that identifies the owner. Labels are not enough, because a cluster with the same name in
# another Drillyard home directory has the same labels.
OWNER, RELEASED = "drillyard/owner", ""
VOLUME_S = 45.0  # time allowed for dynamic volume provisioning
CLAIMS = "persistentvolumeclaims"
MADE = ("statefulsets", "poddisruptionbudgets", "services", "configmaps")
PERMISSIONS = {
    "namespaces": ("get", "create", "patch", "delete"),
    **dict.fromkeys(MADE, ("get", "list", "create", "patch", "delete")),
    CLAIMS: ("list", "delete"),
    "pods": ("get", "list", "watch", "patch", "delete"),
    "pods/log": ("get",),
    **dict.fromkeys(("pods/exec", "pods/portforward"), ("get", "create")),
    **dict.fromkeys(("events", "secrets", "deployments", "jobs"), ("list",)),
}
# ConfigMaps that the platform adds to every namespace.
OF_KUBERNETES = ("kube-root-ca.crt", "istio-ca-root-cert", "openshift-service-ca.crt")


def network_of(plan: KubernetesPlan) -> Network:
    hosts = {member.host: local_host(member.host) for member in plan.topology.members}
    return Network(plan.place.namespace, hosts, is_forwarded=True)


class Namespace:
    def __init__(self, api: Api, plan: KubernetesPlan) -> None:
        self.api = api
        self.plan = plan
        self._checked: set[str] = set()  # the pod UIDs at the last namespace ownership check

    async def ours(self, plural: str) -> dict[str, Object]:
        return await self.api.list(plural, self.plan.labels)

    def _is_ours(self, one: Object) -> bool:
        return self.plan.labels.items() <= dict(one["metadata"].get("labels", {})).items()

    async def own_namespace(self) -> Object | None:
        """Return the cluster's namespace, or None if it does not exist.

        A namespace that an earlier cluster released is accepted. Raises PlanDiffers if the namespace has another
        owner.
        """
        found = await self.api.get("namespaces", self.plan.place.namespace)
        if found is not None and not (self._is_ours(found) and _owner_of(found) in (RELEASED, self.plan.owner)):
            place = self.plan.place
            problem = f"namespace {place.namespace} in context {place.context!r} does not belong to this cluster"
            raise PlanDiffers(problem, "use another name (--name), or delete the namespace if it is no longer needed")
        return found

    async def check_permissions(self) -> None:
        asked = [(verb, resource) for resource, verbs in PERMISSIONS.items() for verb in verbs]
        first = await self.api.may(*asked[0])  # sent on its own, because it may run a credential plugin
        answers = [first, *await asyncio.gather(*(self.api.may(*one) for one in asked[1:]))]
        if missing := [" ".join(one) for one, may in zip(asked, answers, strict=True) if not may]:
            some = ", ".join(missing[:5]) + (f" and {len(missing) - 5} more" if missing[5:] else "")
            raise MissingPermission(f"the user of context {self.plan.place.context!r} lacks permission to {some}")

    # ---- Creating and updating ----

    @asynccontextmanager
    async def _alone(self) -> AsyncIterator[None]:
        """Hold the lock that serialises object creation and deletion. Raises Busy on timeout."""
        deadline = Deadline.after(CLOCK, GONE_S)
        with ExitStack() as held:
            while True:
                try:
                    held.enter_context(locks.holding(self.plan.directory / APPLYING, 0.0))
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
        async with self._alone():
            if not is_start and not await self.ours("statefulsets"):
                raise WrongState(f"{self.plan.name} was taken down during the operation", "see `drillyard status`")
            self.plan = plan = plans.change(self.plan.directory, change)
            namespace, *others = manifests.objects_of(plan.name, plan.own, plan.settings)
            await self._claim(namespace)
            for one in await asyncio.gather(*(self.api.get(plural_of(one), one["metadata"]["name"]) for one in others)):
                if one is not None and not self._is_ours(one):
                    title = f"{one['kind']} {one['metadata']['name']} in {plan.place.namespace}"
                    raise PlanDiffers(
                        f"{title} does not belong to this cluster", "remove it, or use another name (--name)"
                    )
            for one in others:
                if plan.holds_stores and (one["kind"], one["metadata"]["name"]) == ("StatefulSet", Role.TIKV.value):
                    one["spec"]["replicas"] = 0
                await self.api.apply(one)

    async def _claim(self, wanted: Object) -> None:
        """Create the namespace, or take over a released one. If two processes race, only one succeeds."""
        found, mark = await self.own_namespace(), {OWNER: self.plan.owner}
        if found is None:
            await self.api.create({**wanted, "metadata": {**wanted["metadata"], "annotations": mark}})
        elif _owner_of(found) == RELEASED:
            await self.api.annotate("namespaces", found, mark)

    # ---- Status ----

    async def deployment(self) -> Deployment:
        plan, is_applying = self.plan, locks.is_held(self.plan.directory / APPLYING)
        pods = await self.ours("pods")
        if not pods.keys().isdisjoint(plan.pods.values()) and self._checked != _uids(pods):
            await self.own_namespace()  # a cluster from another home directory could have the same labels
            self._checked = _uids(pods)
        topology, names, now = plan.topology, plan.pods, CLOCK.now()
        sets = await self.ours("statefulsets") if not pods.keys() >= set(names.values()) else {}
        members = []
        for one in topology.members:
            planned = DeployedMember(one.name, one.role, _kind(plan, one.role), addresses=one.addresses)
            planned = replace(planned, abilities=KUBERNETES.abilities[planned.kind])
            if (pod := pods.get(names[one.name])) is not None:
                members.append(await self._with_pod(records.member_of(planned, pod, now), pod, now))
            elif (own := sets.get(one.role.value)) is None or (plan.holds_stores and one.role is Role.TIKV):
                members.append(replace(planned, running=False, starts=0))
            elif int(names[one.name].rpartition("-")[2]) >= own["spec"]["replicas"] and not is_applying:
                members.append(replace(planned, running=False, exit=Exit(None, None, False, 1.0, by=EndedBy.REMOVED)))
            else:
                members.append(await self._without_pod(planned, own, now))
        return Deployment(
            name=plan.name,
            runtime=KUBERNETES.name,
            abilities=frozenset(Operation),
            directory=plan.directory,
            topology=topology,
            members=tuple(members),
            keeper_pid=None,
            started_at=min((one.started_at for one in members if one.started_at), default=None),
            is_stopping=locks.is_held(plan.directory / STOPPING),
            network=network_of(plan),
            poll_s=POLL_S,
        )

    async def _with_pod(self, member: DeployedMember, pod: Object, now: float) -> DeployedMember:
        """Mark the member as failed if its volume claim is stuck in Pending, which the pod's status does not show."""
        made_at = records.made_at(pod)
        if member.pending and not pod["spec"].get("nodeName") and now - made_at >= VOLUME_S:
            name = f"{manifests.CLAIM}-{pod['metadata']['name']}"
            if (await self.ours(CLAIMS)).get(name, {}).get("status", {}).get("phase") == "Pending":
                end = Exit(
                    None, None, False, made_at, by=EndedBy.UNBOUND, error=f"volume claim {name} is still Pending"
                )
                return replace(member, running=False, pending="", exit=end)
        return member

    async def _without_pod(self, member: DeployedMember, stateful_set: Object, now: float) -> DeployedMember:
        about = f"reason=FailedCreate,involvedObject.uid={stateful_set['metadata']['uid']}"
        for event in (await self.api.list("events", fieldSelector=about)).values():
            if records.is_lasting(event, now):
                end = Exit(None, None, False, now, by=EndedBy.NOT_STARTED, error=event["message"])
                return replace(member, running=False, exit=end)
        return records.starting(member, "its pod is being created", now)

    # ---- Teardown ----

    async def remove(self, *, with_data: bool) -> tuple[list[str], list[str]]:
        """Delete the cluster's objects, stores before PD.

        Return two lists: the objects that could not be deleted, and the objects that were kept on purpose.
        """
        async with self._alone():
            with locks.holding(self.plan.directory / STOPPING):
                return await self._remove(with_data=with_data)

    async def _remove(self, *, with_data: bool) -> tuple[list[str], list[str]]:
        sets, left = await self.ours("statefulsets"), []
        for role in reversed(Role):
            labels = {**self.plan.labels, COMPONENT: role.value}
            if role.value in sets:
                await self.api.delete("statefulsets", sets[role.value])
            for pod in (await self.api.list("pods", labels)).values():
                await self.api.delete("pods", pod, 1 if with_data else None)
            left += await self._until_gone("pods", labels, quickly=with_data)
        for plural in (*MADE, CLAIMS) if with_data else MADE:
            for one in (await self.ours(plural)).values():
                await self.api.delete(plural, one)
            left += await self._until_gone(plural, self.plan.labels)
        kept = [f"claim {name}" for name in await self.ours(CLAIMS) if not with_data]
        if with_data and not left:
            kept = await self._of_others()
            if not kept:
                left = await self._remove_namespace()
            elif (namespace := await self.own_namespace()) is not None:
                await self.api.annotate("namespaces", namespace, {OWNER: RELEASED})
        return left, kept

    async def _until_gone(self, plural: str, labels: dict[str, str], *, quickly: bool = False) -> list[str]:
        found: dict[str, Object] = {}

        async def is_gone() -> bool | None:
            nonlocal found
            found = await self.api.list(plural, labels)
            for one in found.values():  # a StatefulSet can still create a pod just after it is deleted
                if "deletionTimestamp" not in one["metadata"]:
                    await self.api.delete(plural, one, 1 if quickly else None)
            return not found or None

        await until(is_gone, Deadline.after(CLOCK, GONE_S), poll_s=POLL_S)
        return [f"{plural}/{name}" for name in found]

    async def _of_others(self) -> list[str]:
        """Describe any unrelated objects that deleting the namespace would destroy. Only common kinds are checked."""
        found = []
        for plural in dict.fromkeys(("pods", "secrets", CLAIMS, *MADE, *GROUPS)):
            found += [f"{plural}/{name}" for name in await self.api.list(plural) if name not in OF_KUBERNETES]
        return [f"namespace {self.plan.place.namespace}, because it also contains {', '.join(found)}"] if found else []

    async def _remove_namespace(self) -> list[str]:
        async def is_gone() -> bool | None:
            return await self.own_namespace() is None or None

        if (namespace := await self.own_namespace()) is not None:
            await self.api.delete("namespaces", namespace)
        is_clean = await until(is_gone, Deadline.after(CLOCK, GONE_S), poll_s=POLL_S)
        return [] if is_clean else [f"namespace {self.plan.place.namespace}"]


def _uids(objects: dict[str, Object]) -> set[str]:
    return {one["metadata"]["uid"] for one in objects.values()}


def _owner_of(namespace: Object) -> object:
    return namespace["metadata"].get("annotations", {}).get(OWNER)


def _kind(plan: KubernetesPlan, role: Role) -> str:
    """Guess from the image name whether the server is emulated, since Kubernetes does not expose image labels.

    `verify` gets the definitive answer from the servers themselves.
    """
    return EMULATED if "-emulator" in plan.settings.images[role] else REAL
