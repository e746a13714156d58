"""Adopt a running cluster: find its pods by label and match them to PD's member list.

The pods come from TiDB Operator or from the manifests that `drillyard render kubernetes` prints.

The cluster's Kubernetes objects are never modified. The cluster may be in production use, so it has the same
permission model as an attached cluster.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace

from msgspec import structs

from drillyard.errors import MissingPermission, Misuse, NotServed
from drillyard.model.deployment import Deployment, TidbPresence, TiFlashStore
from drillyard.model.member import DeployedMember, EndedBy, Exit
from drillyard.model.observation import SILENT_STATES
from drillyard.model.topology import Purpose, Role
from drillyard.runtimes.attached import queries, tidb
from drillyard.runtimes.attached.plans import KnownMember
from drillyard.runtimes.attached.txn_data import TxnDataTracker
from drillyard.runtimes.containers import PORTS
from drillyard.runtimes.kubernetes import manifests, plans, records
from drillyard.runtimes.kubernetes.api import KubernetesApi
from drillyard.runtimes.kubernetes.forwarding import forward_ports
from drillyard.runtimes.kubernetes.manifests import Object
from drillyard.runtimes.kubernetes.namespace import network_of
from drillyard.runtimes.kubernetes.plans import Adoption, KubernetesPlan
from drillyard.runtimes.registry import KUBERNETES
from drillyard.system import environment
from drillyard.system.waiting import CLOCK
from drillyard.wire import tls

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


async def find(
    apis: Iterable[KubernetesApi], cluster: str, tls_paths: tuple[str, str, str] | None
) -> tuple[KubernetesApi, Adoption]:
    """Find the cluster in the first namespace that has it, and return that namespace's client too.

    Raises Misuse if the cluster has no pods, or NotServed if no PD responds.
    """
    errors: list[Exception] = []
    for api in apis:
        try:
            known = await _list_clusters(api)
        except MissingPermission as denied:
            errors.append(denied)
            continue
        if labels := known.get(cluster) or next(
            (one for one in known.values() if one == manifests.labels_of(cluster)), None
        ):
            return api, await _with_members(api, Adoption(labels, tls_paths=tls_paths), cluster)
        fix = f"clusters in this namespace: {', '.join(sorted(known))}" if known else "check --namespace"
        errors.append(Misuse(f"found no pods for cluster {cluster!r:.70} in namespace {api.place.namespace}", fix))
    raise errors[0]


async def _list_clusters(api: KubernetesApi) -> dict[str, dict[str, str]]:
    """Return the labels that select each cluster's pods, keyed by cluster name."""
    found: dict[str, dict[str, str]] = {}
    for manager, (prefix, key) in (*(("tidb-operator", one) for one in LABELS), ("drillyard", LABELS[0])):
        managed = {f"{prefix}managed-by": manager}
        for pod in (await api.list("pods", managed)).values():
            value = pod["metadata"]["labels"].get(prefix + key, "")
            name = value.removeprefix("drillyard-") if manager == "drillyard" else value
            found.setdefault(name, {**managed, prefix + key: value})
    return found


async def _with_members(api: KubernetesApi, adoption: Adoption, cluster: str) -> Adoption:
    if adoption.tls_paths:
        _configure_tls(adoption, [cluster])
        try:
            tls.client_context(cluster, tls.HTTP)
        except OSError as error:
            raise Misuse(f"cannot load the TLS files: {error}", "check --cacert, --cert and --key") from error
    members, found, _ = await _discover_members(api, adoption, await api.list("pods", adoption.labels), None)
    if not any(member.role is Role.PD for member in members.values()):
        raise NotServed(
            f"cannot get the member list from any PD in {cluster!r}: {found.failure or 'it has no PD pods'}",
            "check the pods with `kubectl get pods`; a PD with TLS needs --cacert, --cert and --key",
        )
    return structs.replace(adoption, members=members)


def _client_port(pod: Object) -> int:
    ports = (port for one in pod["spec"]["containers"] if one["name"] == Role.PD.value for port in one.get("ports", ()))
    return next((one["containerPort"] for one in ports if one.get("name") == "client"), PORTS[Role.PD, Purpose.CLIENT])


def _configure_tls(adoption: Adoption, addresses: Iterable[str]) -> None:
    """Check certificates against the CA, but not host names: the API server decides which pod a connection reaches."""
    tls.configure_addresses(addresses, tls.TlsFiles(*adoption.tls_paths) if adoption.tls_paths else None)


async def _discover_members(
    api: KubernetesApi, adoption: Adoption, pods: dict[str, Object], cluster_id: int | None
) -> tuple[dict[str, KnownMember], queries.DiscoveryResult, TidbPresence | None]:
    """Return the members keyed by pod name, the discovery result, and whether TiDB uses the cluster.

    PD's member list is authoritative. A member that PD lists is included even if it has no pod, and a pod that PD
    does not list is left out. The third value is None if no PD responded.
    """
    namespace = api.place.namespace
    pds = {f"{name}.{namespace}:{_client_port(pod)}": name for name, pod in pods.items() if _role_of(pod) is Role.PD}
    _configure_tls(adoption, pds)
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
        self._txn_data = TxnDataTracker()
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
                {store.address for store in found.listed.stores.values() if store.state in SILENT_STATES}
                if found.listed
                else set()
            )
            plan = plans.update(plan.directory, lambda now: now.with_adoption(members=members))
            adoption = plan.adoption or adoption
            pod_at = {address: pod for pod, one in adoption.members.items() for address in one.addresses.values()}
            _configure_tls(adoption, pod_at)
            if found.pd and self._needs_txn_check(adoption) and self._txn_data.is_due:
                async with forward_ports(self._api, pod_at) as route:
                    await self._txn_data.check(
                        plan.topology.pd_endpoints, found.cluster_id, adoption.members.values(), route.resolve_address
                    )
        _configure_tls(adoption, (one for member in adoption.members.values() for one in member.addresses.values()))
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
            has_txn_data=self._needs_txn_check(adoption) and self._txn_data.is_present,
        )

    def _needs_txn_check(self, adoption: Adoption) -> bool:
        return adoption.may_write and self._tidb.presence is TidbPresence.ABSENT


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
