"""A topology as the vendor's tools take it: TiDB Operator 1 and tiup. PURE. What a tool cannot express is refused."""

from __future__ import annotations

import re
from collections import Counter

from drillyard.errors import Misuse
from drillyard.inputs.limits import quoted
from drillyard.model.topology import LOOPBACK, PREFERRED_PORTS, PURPOSES, Member, Role, Topology, render_config
from drillyard.runtimes.containers import VERSION, settings_of
from drillyard.runtimes.yaml_text import documents

_NAME = re.compile(r"[a-z]([a-z0-9-]{0,30}[a-z0-9])?")
_TAG = re.compile(r"\w[\w.-]{0,127}", re.ASCII)
_PORT_KEYS = {Role.PD: ("client_port", "peer_port"), Role.TIKV: ("port", "status_port")}


def tidb_cluster(name: str, topology: Topology, version: str | None) -> str:
    if not _NAME.fullmatch(name):
        raise Misuse(f"{quoted(name)} is no name of a TidbCluster", "use up to 32 lowercase letters, digits and '-'")
    if version is not None and not _TAG.fullmatch(version):
        raise Misuse(f"{quoted(version)} is no version", f"write it as in {VERSION}")
    spec: dict[str, object] = {
        "version": version or VERSION,
        "pvReclaimPolicy": "Retain",
        "configUpdateStrategy": "RollingUpdate",
    }
    for role in Role:
        members = topology.of_role(role)
        configs = {render_config(settings_of(topology, _checked(one, "TiDB Operator"))).lstrip() for one in members}
        if len(configs) > 1 or any(one.host != LOOPBACK or one.ports for one in members):
            raise Misuse(
                f"TiDB Operator makes all {role.title} alike", "leave out single members' settings, hosts and ports"
            )
        spec[role.value] = {
            "baseImage": f"pingcap/{role.value}",
            "replicas": len(members),
            "maxFailoverCount": 0,  # it would add members of its own
            "requests": {"storage": "10Gi"},
            "config": "".join(configs),
        }
    return documents(
        [{"apiVersion": "pingcap.com/v1alpha1", "kind": "TidbCluster", "metadata": {"name": name}, "spec": spec}]
    )


def tiup_topology(topology: Topology) -> str:
    """Members on one host get the ports that they would have here."""
    content: dict[str, object] = {"global": {"user": "tidb", "deploy_dir": "/tidb-deploy", "data_dir": "/tidb-data"}}
    taken = {(one.host, port) for one in topology.members for port in one.ports.values()}
    for role in Role:
        servers, hosts = [], Counter(one.host for one in topology.of_role(role))
        for member in topology.of_role(role):
            server: dict[str, object] = {"host": _checked(member, "tiup").host}
            server |= {"name": member.name} if role is Role.PD else {}
            for key, purpose in zip(_PORT_KEYS[role], PURPOSES[role], strict=True):
                port, step = PREFERRED_PORTS[role, purpose]
                while (member.host, port) in taken:
                    port += step
                server[key] = port = member.ports.get(purpose, port)
                taken.add((member.host, port))
            config = dict(settings_of(topology, member) if max(hosts.values()) > 1 else topology.overrides_of(member))
            servers.append(server | ({"config": config} if config else {}))
        content[f"{role.value}_servers"] = servers
    return documents([content])


def _checked(member: Member, tool: str) -> Member:
    if member.flags:
        raise Misuse(f"{member.name}: {tool} takes no flags", "write them as settings")
    if member.tls_paths:
        raise Misuse(f"{member.name}: {tool} makes TLS in its own way", "leave security.* out")
    return member
