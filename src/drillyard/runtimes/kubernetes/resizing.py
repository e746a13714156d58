"""Implementation of `contract.ClusterResizer` that adds and removes pods. It does not contact PD."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator
from typing import NoReturn

from msgspec.structs import replace

from drillyard.errors import NotSupported, WrongState
from drillyard.model import resize
from drillyard.model.topology import Role, Topology
from drillyard.runtimes.kubernetes import manifests
from drillyard.runtimes.kubernetes.api import KubernetesRefused
from drillyard.runtimes.kubernetes.namespace import DELETE_TIMEOUT_S, POLL_S, Namespace
from drillyard.runtimes.kubernetes.ownership import CLAIMS
from drillyard.system.locks import command_lock
from drillyard.system.waiting import CLOCK, Deadline, poll_until, run_shielded


class PodResizer:
    def __init__(self, namespace: Callable[[], Namespace]) -> None:
        self._namespace = namespace
        self._directory = namespace().plan.directory

    @contextlib.contextmanager
    def exclusive(self) -> Iterator[None]:
        with command_lock(self._directory, "scale", "scale.lock"):
            yield

    def check_growth(self, topology: Topology) -> None:
        """Do nothing: pod addresses do not depend on the topology."""

    async def _unsupported(self, member: str, *_: object) -> NoReturn:
        raise NotSupported(
            f"{member} is a pod, so Drillyard cannot change its volume, settings or flags", "use kubectl"
        )

    reset_member = set_data_dir = configure = set_membership_flag = _unsupported

    async def add(self, role: Role, wanted: int) -> None:
        with command_lock(self._directory, "scale"):
            namespace = self._namespace()
            plan = namespace.plan
            if not (await namespace.deployment()).is_up:  # otherwise this would start the whole cluster
                raise WrongState(f"{plan.name} was taken down during the operation", "see `drillyard status`")
            asked = resize.add_members(plan.requested_topology, role, wanted)
            if role is Role.PD and asked != plan.requested_topology:
                joining = resize.with_join_flags(manifests.pod_topology(plan.place.namespace, asked), plan.topology)
                asked = resize.with_kept_memberships(asked, joining)
            for pod in set(manifests.pod_names(asked).values()) - set(plan.pods.values()):
                await _delete_volume_claim(namespace, pod)  # an interrupted removal may have left a claim behind
            await run_shielded(namespace.apply(lambda now: replace(now, asked=asked, holds_stores=False)))

    async def remove(self, member: str) -> None:
        with command_lock(self._directory, "scale"):
            await run_shielded(self._remove(self._namespace(), member))

    async def _remove(self, namespace: Namespace, member: str) -> None:
        plan = namespace.plan
        last = plan.requested_topology.of_role(plan.requested_topology.member(member).role)[-1].name
        if member != last:
            raise NotSupported(
                f"{member} cannot be removed: a StatefulSet can remove only its last pod, which is {last}"
            )
        kept = resize.with_kept_memberships(
            resize.remove_member(plan.requested_topology, member), resize.with_memberships(plan.topology)
        )
        await namespace.apply(lambda now: replace(now, asked=kept))
        await _delete_volume_claim(namespace, plan.pods[member])


async def _delete_volume_claim(namespace: Namespace, pod: str) -> None:
    """Delete a pod's volume claim and wait for it to disappear, which happens only after the pod is gone."""

    async def is_gone() -> bool | None:
        if (claim := (await namespace.list_owned(CLAIMS)).get(f"{manifests.CLAIM}-{pod}")) is not None:
            await namespace.api.delete(CLAIMS, claim)
        return claim is None or None

    if not await poll_until(is_gone, Deadline.after(CLOCK, DELETE_TIMEOUT_S), poll_s=POLL_S):
        raise KubernetesRefused(f"timed out deleting the volume claim of pod {pod}", "see `kubectl describe pvc`")
