"""Build the Kubernetes manifests for a topology.

Each role has one StatefulSet, and a member's pod ordinal is its position within the role. Each member's flags and
settings are separate files in one ConfigMap, so members can differ and scaling does not restart other pods. Pods use
a shared PID namespace, because PID 1 cannot be killed or stopped from inside its container.

Images must provide /bin/sh, and the server at /pd-server or /tikv-server.
"""

from __future__ import annotations

import math
import re
from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from drillyard.errors import Misuse
from drillyard.inputs.limits import short_repr
from drillyard.model.topology import LOOPBACK, Purpose, Role, ServerPaths, Topology, render_config, tolerated_failures
from drillyard.runtimes import store_settings
from drillyard.runtimes.containers import GRACE_S, PORTS, container_settings
from drillyard.runtimes.kubernetes.pod_settings import PodSettings

Object = dict[str, Any]

MANAGER, COMPONENT = "app.kubernetes.io/managed-by", "app.kubernetes.io/component"
INSTANCE = "app.kubernetes.io/instance"
CONFIG, STATE, VOLUME = "/etc/drillyard", "/run/drillyard", "/data"
DATA = f"{VOLUME}/server"  # a subdirectory, because the volume root may contain other files
HOLD_FILE, PID_FILE = f"{STATE}/hold", f"{STATE}/pid"
CLAIM = "data"
# The container's entry point. Kubernetes restarts every container that exits. To keep a stopped server down, the
# script waits for as long as HOLD_FILE exists.
START_SCRIPT = f"""\
while [ -e {HOLD_FILE} ] || [ ! -e "{CONFIG}/$POD.flags" ]; do sleep 1; done
while IFS= read -r flag; do set -- "$@" "$flag"; done <"{CONFIG}/$POD.flags"
echo $$ >{PID_FILE}
exec "$0" "$@"
"""
# PD's /health is etcd's, which needs only a quorum. /pd/api/v1/health would wait for every member that hangs.
READINESS_ENDPOINTS = {Role.PD: ("/health", Purpose.CLIENT), Role.TIKV: ("/status", Purpose.STATUS)}


def check_namespace(namespace: str) -> str:
    if not re.fullmatch(r"[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?", namespace):
        raise Misuse(f"{short_repr(namespace)} is not a valid namespace name", "see `kubectl get namespaces`")
    return namespace


def namespace_of(name: str) -> str:
    return f"drillyard-{name.replace('_', '-')}".rstrip("-")


def labels_of(name: str) -> dict[str, str]:
    return {MANAGER: "drillyard", INSTANCE: namespace_of(name)}


def pod_names(topology: Topology) -> dict[str, str]:
    """Map each member name to its pod name."""
    return {member.name: f"{role.value}-{at}" for role in Role for at, member in enumerate(topology.of_role(role))}


def pod_topology(namespace: str, asked: Topology) -> Topology:
    """Return the topology with pod host names and ports. Raises Misuse for unsupported settings."""
    pods, members = pod_names(asked), []
    for member in asked.members:
        if member.host != LOOPBACK or member.ports:
            raise Misuse(
                f"{member.name}: custom hosts and ports are not supported in pods", "remove them from the topology"
            )
        if member.tls_paths:
            raise Misuse(
                f"{member.name}: TLS is not supported in pods", "remove the security.* settings, or use --runtime local"
            )
        if any("\n" in flag for flag in member.flags):
            raise Misuse(f"{member.name}: a flag contains a line break", "remove the line break")
        host = f"{pods[member.name]}.{member.role.value}.{namespace}.svc"
        ports = {purpose: port for (role, purpose), port in PORTS.items() if role is member.role}
        members.append(replace(member, host=host, ports=ports, listen="0.0.0.0"))  # noqa: S104 - isolated
    return replace(asked, members=tuple(members))


def build_objects(name: str, asked: Topology, settings: PodSettings, existing: str | None = None) -> list[Object]:
    """Return the cluster's Kubernetes objects in creation order. The first is a namespace, unless one is `existing`."""
    namespace = namespace_of(name) if existing is None else check_namespace(existing)
    topology, labels = pod_topology(namespace, asked), labels_of(name)

    def build_object(api: str, kind: str, own_name: str, **parts: object) -> Object:
        place = {} if kind == "Namespace" else {"namespace": namespace}
        return {"apiVersion": api, "kind": kind, "metadata": {"name": own_name, **place, "labels": labels}, **parts}

    found = [] if existing else [build_object("v1", "Namespace", namespace)]
    found.append(build_object("v1", "ConfigMap", "members", data=_config_map_files(topology, settings)))
    for role in Role:
        own = {**labels, COMPONENT: role.value}
        found += [
            build_object("v1", "Service", role.value, spec=_service_spec(role, own)),
            build_object(
                "policy/v1", "PodDisruptionBudget", role.value, spec=_disruption_budget_spec(topology, role, own)
            ),
            build_object("apps/v1", "StatefulSet", role.value, spec=_stateful_set(topology, role, own, settings)),
        ]
    return found


def _config_map_files(topology: Topology, settings: PodSettings) -> dict[str, str]:
    files, pods = {}, pod_names(topology)
    for member in topology.members:
        pod, config = pods[member.name], container_settings(topology, member, settings.memory[Role.TIKV])
        flags = topology.flags_of(member, ServerPaths(DATA, f"{CONFIG}/{pod}.toml" if config else ""))
        files[f"{pod}.flags"] = "".join(f"{flag}\n" for flag in flags)
        files |= {f"{pod}.toml": render_config(config)} if config else {}
    return files


def _ports(role: Role) -> list[tuple[str, int]]:
    return [(purpose.value, port) for (of_role, purpose), port in PORTS.items() if of_role is role]


def _service_spec(role: Role, labels: Mapping[str, str]) -> Object:
    """Build the spec of a headless Service.

    The Service includes pods that are not ready, because members must reach each other before they can become ready.
    """
    ports = [{"name": name, "port": port} for name, port in _ports(role)]
    return {"clusterIP": "None", "publishNotReadyAddresses": True, "selector": dict(labels), "ports": ports}


def _disruption_budget_spec(topology: Topology, role: Role, labels: Mapping[str, str]) -> Object:
    """Build a PodDisruptionBudget spec. It always allows at least one eviction, so that nodes can be drained."""
    voters = len(topology.of_role(role)) if role is Role.PD else topology.replicas
    return {"maxUnavailable": max(1, tolerated_failures(voters)), "selector": {"matchLabels": dict(labels)}}


def grace_s(topology: Topology, role: Role) -> int:
    return GRACE_S[role] + (
        math.ceil(store_settings.max_leader_transfer_timeout_s(topology)) if role is Role.TIKV else 0
    )


def _stateful_set(topology: Topology, role: Role, labels: Mapping[str, str], settings: PodSettings) -> Object:
    selector = {"matchLabels": dict(labels)}
    apart = {"weight": 100, "podAffinityTerm": {"labelSelector": selector, "topologyKey": "kubernetes.io/hostname"}}
    pod = {
        "shareProcessNamespace": True,
        "automountServiceAccountToken": False,
        "enableServiceLinks": False,
        "terminationGracePeriodSeconds": grace_s(topology, role),
        "affinity": {"podAntiAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": [apart]}},
        "securityContext": _security_context(settings.user),
        "containers": [_container_spec(role, settings)],
        "volumes": [{"name": "members", "configMap": {"name": "members"}}, {"name": "state", "emptyDir": {}}],
    }
    if settings.pull_secrets:
        pod["imagePullSecrets"] = [{"name": name} for name in settings.pull_secrets]
    if settings.tolerations:
        pod["tolerations"] = list(settings.tolerations)
    claim = {
        "accessModes": ["ReadWriteOnce"],
        "resources": {"requests": {"storage": format_quantity(settings.volume_bytes)}},
        **({"storageClassName": settings.storage_class} if settings.storage_class else {}),
    }
    return {
        "serviceName": role.value,
        "replicas": len(topology.of_role(role)),
        "podManagementPolicy": "Parallel",
        "selector": selector,
        "template": {"metadata": {"labels": dict(labels)}, "spec": pod},
        "volumeClaimTemplates": [{"metadata": {"name": CLAIM, "labels": dict(labels)}, "spec": claim}],
    }


def _security_context(user: int) -> Object:
    """Build the pod's security context. Unless `user` is 0, it meets the `restricted` Pod Security Standard."""
    ids = dict.fromkeys(("runAsUser", "runAsGroup", "fsGroup"), user)
    non_root = {"runAsNonRoot": True, **ids, "fsGroupChangePolicy": "OnRootMismatch"} if user else {}
    return {**non_root, "seccompProfile": {"type": "RuntimeDefault"}}


def _resources(role: Role, settings: PodSettings) -> Object:
    memory = {"memory": format_quantity(settings.memory[role])} if settings.memory[role] else {}
    cpus = {"requests": settings.cpu_request[role], "limits": settings.cpu_limit[role]}
    return {kind: memory | ({"cpu": f"{cpu}m"} if cpu else {}) for kind, cpu in cpus.items() if memory or cpu}


def _container_spec(role: Role, settings: PodSettings) -> Object:
    """Build the server's container spec.

    There is no liveness probe, because a restart does not help a recovering store or a PD that has lost quorum.
    """
    path, purpose = READINESS_ENDPOINTS[role]
    mounts = {CLAIM: VOLUME, "members": CONFIG, "state": STATE}
    return {
        "name": role.value,
        "image": settings.images[role],
        "command": ["/bin/sh", "-c", START_SCRIPT.replace("$$", "$$$$"), f"/{role.value}-server"],
        "env": [{"name": "POD", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}}],
        "ports": [{"name": name, "containerPort": port} for name, port in _ports(role)],
        "readinessProbe": {"httpGet": {"path": path, "port": purpose.value}, "periodSeconds": 5, "timeoutSeconds": 3},
        "resources": _resources(role, settings),
        "securityContext": {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}},
        "volumeMounts": [{"name": name, "mountPath": path} for name, path in mounts.items()],
    }


def format_quantity(size: int) -> str:
    return next(
        (f"{size >> bits}{unit}" for bits, unit in ((30, "Gi"), (20, "Mi")) if not size % (1 << bits)), str(size)
    )
