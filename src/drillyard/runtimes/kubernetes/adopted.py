"""Adopt a cluster that TiDB Operator manages: find the pods by label and match them to PD's member list.

The cluster's Kubernetes objects are never modified. The cluster may be in production use, so it has the same
permission model as an attached cluster.
"""

from __future__ import annotations

from dataclasses import replace

from msgspec import structs

from drillyard.errors import Misuse, NotServed
from drillyard.model.deployment import Deployment, TidbPresence, TiFlashStore
from drillyard.model.member import DeployedMember, EndedBy, Exit
from drillyard.model.topology import Purpose, Role
from drillyard.runtimes.attached import queries, tidb
from drillyard.runtimes.attached.discovery import NO_HEARTBEAT_STATES
from drillyard.runtimes.attached.plans import KnownMember
from drillyard.runtimes.containers import PORTS
from drillyard.runtimes.kubernetes import plans, records
from drillyard.runtimes.kubernetes.api import KubernetesApi
from drillyard.runtimes.kubernetes.forwarding import forward_ports
from drillyard.runtimes.kubernetes.manifests import Object
from drillyard.runtimes.kubernetes.namespace import network_of
from drillyard.runtimes.kubernetes.plans import Adoption, KubernetesPlan
from drillyard.runtimes.registry import KUBERNETES
from drillyard.system import environment
from drillyard.system.waiting import CLOCK

POLL_S = 3.0
# (label prefix, key of the cluster name label) for TiDB Operator v1 and v2
LABELS = (
    ("app.kubernetes.io/", "instance"),
    ("pingcap.com/", "cluster"),
)


def _role_of(pod: Object) -> Role | None:
    labels = pod["metadata"].get("labels", {})
    return next(
        (role for role in Role if any(labels.get(f"{prefix}component") == role.value for prefix, _ in LABELS)), None
    )


async def find(api: KubernetesApi, cluster: str) -> Adoption:
    """Find the cluster's pods and members. Raises Misuse if it has no pods, or NotServed if no PD responds."""
    known = set[str]()
    for prefix, key in LABELS:
        managed = {f"{prefix}managed-by": "tidb-operator"}
        names = {pod["metadata"]["labels"].get(prefix + key, "") for pod in (await api.list("pods", managed)).values()}
        if cluster in names:
            adoption = Adoption({**managed, prefix + key: cluster})
            members, _, _ = await _discover_members(api, adoption, await api.list("pods", adoption.labels), None)
            if not any(member.role is Role.PD for member in members.values()):
                raise NotServed(
                    f"cannot get the member list from any PD in {cluster!r}",
                    "check the pods with `kubectl get pods` (clusters with TLS are not supported)",
                )
            return structs.replace(adoption, members=members)
        known |= names
    problem = f"found no TiDB Operator pods for cluster {cluster!r:.70} in namespace {api.place.namespace}"
    raise Misuse(problem, f"clusters in this namespace: {', '.join(sorted(known))}" if known else "check --namespace")


async def _discover_members(
    api: KubernetesApi, adoption: Adoption, pods: dict[str, Object], cluster_id: int | None
) -> tuple[dict[str, KnownMember], queries.DiscoveryResult, TidbPresence | None]:
    """Return the members keyed by pod name, the discovery result, and whether TiDB uses the cluster.

    PD's member list is authoritative. A member that PD lists is included even if it has no pod, and a pod that PD
    does not list is left out. The third value is None if no PD responded.
    """
    port = PORTS[Role.PD, Purpose.CLIENT]
    pds = {f"{name}:{port}": name for name, pod in pods.items() if _role_of(pod) is Role.PD}
    async with forward_ports(api, pds) as reach:
        found = await queries.discover(list(pds), cluster_id, dial=reach.resolve_address)
        detected = await tidb.detect(found.pd, reach.resolve_address) if found.pd else None
    if found.listed is None:
        return adoption.members, found, detected
    by_host = {(pod["spec"].get("hostname"), pod["spec"].get("subdomain")): name for name, pod in pods.items()}
    before = {member.addresses["client"]: pod for pod, member in adoption.members.items()}
    members = {}
    for member in found.listed.members:
        address = member.addresses["client"]
        host, subdomain, namespace, *_ = *address.rpartition(":")[0].split("."), "", ""
        is_here = namespace in ("", api.place.namespace)
        pod = (by_host.get((host, subdomain)) if is_here else None) or before.get(address, member.name)
        members[pod] = member if member.role is Role.PD else structs.replace(member, name=pod)
    return members, found, detected


class AdoptedCluster:
    def __init__(self, api: KubernetesApi) -> None:
        environment.raise_open_files_limit()  # every address of every member gets a forwarded port
        self._api = api
        self._refreshed_at = -POLL_S
        self._tiflash: tuple[TiFlashStore, ...] = ()
        self._is_foreign = False
        self._tidb = tidb.TidbTracker()
        self._silent_stores: set[str] = set()  # addresses of stores that have stopped sending heartbeats

    async def deployment(self, plan: KubernetesPlan, cluster_id: int | None) -> Deployment:
        assert plan.adoption is not None
        adoption, pods = plan.adoption, await self._api.list("pods", plan.labels)
        if CLOCK.monotonic() - self._refreshed_at > POLL_S:
            members, found, detected = await _discover_members(self._api, adoption, pods, cluster_id)
            self._refreshed_at, self._is_foreign = CLOCK.monotonic(), found.is_any_foreign
            self._tidb.update(detected, self._refreshed_at)
            self._tiflash = found.listed.tiflash if found.listed else ()
            self._silent_stores = (
                {store.address for store in found.listed.stores.values() if store.state in NO_HEARTBEAT_STATES}
                if found.listed
                else set()
            )
            plan = plans.update(plan.directory, lambda now: now.with_adoption(members=members))
            adoption = plan.adoption or adoption
        return Deployment(
            name=plan.name,
            runtime=KUBERNETES.name,
            abilities=frozenset(),
            directory=plan.directory,
            topology=plan.topology,
            members=tuple(
                _build_member(known, pods.get(pod), self._silent_stores) for pod, known in adoption.members.items()
            ),
            keeper_pid=None,
            started_at=None,
            network=network_of(plan),
            is_adopted=True,
            may_write=adoption.may_write and not self._is_foreign,
            may_act=adoption.may_act and not self._is_foreign,
            is_foreign=self._is_foreign,
            poll_s=POLL_S,
            tiflash=self._tiflash,
            tidb=self._tidb.presence,
        )


def _build_member(known: KnownMember, pod: Object | None, silent: set[str]) -> DeployedMember:
    """Build a member's state from its pod.

    A member without a pod is considered down only once its heartbeats stop, because its pod may be about to be
    recreated or may belong to another TidbCluster.
    """
    member = DeployedMember(known.name, known.role, known.kind, addresses=known.addresses, is_attached=True)
    if pod is not None:
        return records.build_member(member, pod, CLOCK.now())
    if member.address not in silent:
        return records.mark_starting(member, "it has no pod with the cluster's labels", CLOCK.now())
    return replace(
        member, running=False, exit=Exit(None, None, False, 1.0, by=EndedBy.UNREACHED, error="it has no pod")
    )
