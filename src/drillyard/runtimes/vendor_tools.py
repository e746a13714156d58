"""Render a topology for TiDB Operator v1 or tiup. Settings that the tool cannot express are rejected."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Mapping, Sequence

from drillyard.errors import Misuse
from drillyard.inputs.limits import short_repr
from drillyard.model.topology import LOOPBACK, PREFERRED_PORTS, PURPOSES, Config, Member, Role, Topology, render_config
from drillyard.runtimes.containers import VERSION, container_settings
from drillyard.runtimes.yaml_text import dump_documents

LABELS, LOCATION_LABELS = "server.labels.", "replication.location-labels"
_NAME = re.compile(r"[a-z]([a-z0-9-]{0,30}[a-z0-9])?")
_TAG = re.compile(r"\w[\w.-]{0,127}", re.ASCII)
_PORT_KEYS = {Role.PD: ("client_port", "peer_port"), Role.TIKV: ("port", "status_port")}


def render_tidb_cluster(name: str, topology: Topology, version: str | None) -> str:
    if not _NAME.fullmatch(name):
        raise Misuse(
            f"{short_repr(name)} is not a valid TidbCluster name", "use up to 32 lowercase letters, digits and '-'"
        )
    if version is not None and not _TAG.fullmatch(version):
        raise Misuse(f"{short_repr(version)} is not a valid version", f"use a version such as {VERSION}")
    spec: dict[str, object] = {
        "version": version or VERSION,
        "pvReclaimPolicy": "Retain",
        "configUpdateStrategy": "RollingUpdate",
    }
    for role in Role:
        members = topology.of_role(role)
        configs = {
            render_config(topology.overrides_of(_check_supported(member, "TiDB Operator"))).lstrip()
            for member in members
        }
        if len(configs) > 1 or any(member.host != LOOPBACK or member.ports for member in members):
            raise Misuse(
                f"TiDB Operator requires all {role.title} members to be identical",
                "remove per-member settings, hosts and ports",
            )
        spec[role.value] = {
            "baseImage": f"pingcap/{role.value}",
            "replicas": len(members),
            "maxFailoverCount": 0,  # otherwise TiDB Operator adds replacements for failed members
            "requests": {"storage": "10Gi"},
            "config": "".join(configs),
        }
    return dump_documents(
        [{"apiVersion": "pingcap.com/v1alpha1", "kind": "TidbCluster", "metadata": {"name": name}, "spec": spec}]
    )


def render_tiup_topology(topology: Topology) -> str:
    """Render a tiup topology file. Members that share a host get distinct ports, as on the local runtime."""
    content: dict[str, object] = {"global": {"user": "tidb", "deploy_dir": "/tidb-deploy", "data_dir": "/tidb-data"}}
    taken = {(one.host, port) for one in topology.members for port in one.ports.values()}
    configs = _tiup_configs(topology)
    if places := _location_labels(topology, configs):
        content["server_configs"] = {"pd": {LOCATION_LABELS: places}}
    for role in Role:
        servers = []
        for member in topology.of_role(role):
            server: dict[str, object] = {"host": _check_supported(member, "tiup").host}
            server |= {"name": member.name} if role is Role.PD else {}
            for key, purpose in zip(_PORT_KEYS[role], PURPOSES[role], strict=True):
                port, step = PREFERRED_PORTS[role, purpose]
                while (member.host, port) in taken:
                    port += step
                server[key] = port = member.ports.get(purpose, port)
                taken.add((member.host, port))
            config = {key: value for key, value in configs[member.name].items() if key != LOCATION_LABELS}
            servers.append(server | ({"config": config} if config else {}))
        content[f"{role.value}_servers"] = servers
    return dump_documents([content])


def _tiup_configs(topology: Topology) -> dict[str, Config]:
    """Return each member's settings for tiup.

    Stores that share a host get the `SMALL_MACHINE` settings. They also get a label, which tiup requires in that
    case.
    """
    configs: dict[str, Config] = {member.name: topology.overrides_of(member) for member in topology.members}
    stores = Counter(member.host for member in topology.of_role(Role.TIKV))
    for member in topology.of_role(Role.TIKV):
        if stores[member.host] > 1:
            label = {} if _labels(member.config) else {f"{LABELS}host": member.host.replace(":", "-")}
            configs[member.name] = {**container_settings(topology, member), **label}
    return configs


def _location_labels(topology: Topology, configs: Mapping[str, Config]) -> list[str]:
    """Return PD's location labels. tiup requires the list to be the same on all PDs and to cover every store label."""
    used = list(dict.fromkeys(name for config in configs.values() for name in _labels(config)))
    first, *others = (configs[member.name].get(LOCATION_LABELS) for member in topology.of_role(Role.PD))
    if any(other != first for other in others):
        raise Misuse(f"tiup requires the same {LOCATION_LABELS} on every PD", "set it under [pd-config]")
    if first is None:
        return used
    given = (
        [str(name) for name in first] if isinstance(first, Sequence) and not isinstance(first, str) else [str(first)]
    )
    if missing := [name for name in used if name not in given]:
        raise Misuse(f"tiup requires the store label {short_repr(missing[0])} in {LOCATION_LABELS}", "add it there")
    return given


def _labels(config: Config) -> list[str]:
    return [key.removeprefix(LABELS) for key in config if key.startswith(LABELS)]


def _check_supported(member: Member, tool: str) -> Member:
    if member.flags:
        raise Misuse(f"{member.name}: {tool} does not support command-line flags", "use configuration settings instead")
    if member.tls_paths:
        raise Misuse(f"{member.name}: {tool} manages TLS itself", "remove the security.* settings")
    return member
