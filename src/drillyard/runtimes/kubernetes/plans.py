"""The stored plan of a Kubernetes cluster: its context, namespace, topology and pod settings."""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

import msgspec
from msgspec import Struct, field
from msgspec.structs import replace

from drillyard.errors import NoSuchDeployment
from drillyard.model.topology import Role, Topology
from drillyard.runtimes.attached.plans import KnownMember, build_topology
from drillyard.runtimes.kubernetes import manifests
from drillyard.runtimes.kubernetes.pod_settings import PodSettings
from drillyard.runtimes.plan_files import decode_topology, encode_topology, read_plan, write_private
from drillyard.runtimes.registry import KUBERNETES
from drillyard.system.locks import hold_lock

FORMAT = 1
# The values for a plan that predates these settings. Its volumes hold files that only the image's user can write.
_EARLIER_SETTINGS = {"user": 0, "cpu_request": {role.value: 0 for role in Role}}


class KubeLocation(Struct, frozen=True):
    kubeconfig: str  # a list of paths in the format of KUBECONFIG
    context: str
    namespace: str


class Adoption(Struct, frozen=True):
    """A cluster that TiDB Operator or kubectl manages. `members` is keyed by pod name."""

    labels: dict[str, str]
    members: dict[str, KnownMember] = field(default_factory=dict)
    may_write: bool = False
    may_act: bool = False
    tls_paths: tuple[str, str, str] | None = None  # CA, certificate, private key


class KubernetesPlan(Struct, frozen=True):
    """Implementation of `contract.StoredPlan` for Kubernetes. Exactly one of `asked` and `adoption` is set."""

    directory: Path
    place: KubeLocation
    asked: Topology | None = None
    settings: PodSettings = PodSettings()
    adoption: Adoption | None = None
    owner: str = ""  # a random token, also stored in Kubernetes; see `ownership`
    holds_stores: bool = False  # keep the stores scaled to zero until PD serves timestamps
    owns_namespace: bool = True  # False if the user provided the namespace

    @property
    def name(self) -> str:
        return self.directory.name

    @property
    def reserved_ports(self) -> dict[int, str]:
        return {}

    @property
    def is_attached(self) -> bool:
        return self.adoption is not None

    def with_adoption(self, **fields: object) -> KubernetesPlan:
        return replace(self, adoption=self.adoption and replace(self.adoption, **fields))

    @property
    def requested_topology(self) -> Topology:
        assert self.asked is not None, "an adopted cluster has no requested topology"
        return self.asked

    @property
    def topology(self) -> Topology:
        if self.adoption is not None:
            return build_topology(self.adoption.members.values())
        return manifests.pod_topology(self.place.namespace, self.requested_topology)

    @property
    def pods(self) -> dict[str, str]:
        """A mapping from member name to pod name."""
        if self.adoption is not None:
            return {member.name: pod for pod, member in self.adoption.members.items()}
        return manifests.pod_names(self.requested_topology)

    @property
    def labels(self) -> dict[str, str]:
        return self.adoption.labels if self.adoption is not None else manifests.labels_of(self.name)


def load(directory: Path) -> KubernetesPlan | None:
    """Load the plan, or return None if there is none. Raises PlanUnreadable if it is corrupt."""

    def parse(content: dict[str, Any]) -> KubernetesPlan:
        try:
            plan = KubernetesPlan(
                directory,
                msgspec.convert(content["place"], KubeLocation),
                content["asked"] and decode_topology(content["asked"]),
                msgspec.convert(_EARLIER_SETTINGS | content["settings"], PodSettings, str_keys=True),
                msgspec.convert(content["adoption"], Adoption | None),
                str(content["owner"]),
                bool(content["holds_stores"]),
                bool(content.get("owns_namespace", True)),
            )
        except msgspec.ValidationError as error:
            raise ValueError(error) from error
        if (plan.asked is None) == (plan.adoption is None):
            raise ValueError("exactly one of 'asked' and 'adoption' must be set")
        _ = plan.topology  # validates the members
        return plan

    return read_plan(directory / KUBERNETES.plan_file, FORMAT, parse)


def update(directory: Path, changed: Callable[[KubernetesPlan], KubernetesPlan]) -> KubernetesPlan:
    """Reload, update and save the cluster's plan under a lock, and return the new plan.

    Raises NoSuchDeployment if the plan file no longer exists.
    """
    with hold_lock(directory.parents[1] / "kubernetes.lock"):
        if (before := load(directory)) is None:
            raise NoSuchDeployment(directory.name, ())
        if (plan := changed(before)) != before:
            save(plan)
        return plan


def save(plan: KubernetesPlan) -> None:
    content = {"format": FORMAT, **msgspec.structs.asdict(plan), "asked": plan.asked and encode_topology(plan.asked)}
    del content["directory"]
    (plan.directory / "data").mkdir(mode=0o700, parents=True, exist_ok=True)
    plan.directory.chmod(0o700)
    write_private(plan.directory / KUBERNETES.plan_file, json.dumps(msgspec.to_builtins(content), indent=1) + "\n")
