"""Generates a Prometheus scrape configuration for a cluster's members."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass

from drillyard.model.topology import LOOPBACK, Purpose, Role

METRICS_ENDPOINT = {Role.PD: Purpose.CLIENT, Role.TIKV: Purpose.STATUS}  # which address serves metrics for each role
Targets = Mapping[Role, Mapping[str, str]]  # role -> member name -> address


@dataclass(frozen=True, slots=True)
class ScrapeTls:
    """The `tls_config` section of a Prometheus scrape job."""

    ca_file: str
    cert_file: str
    key_file: str
    server_name: str


def server_name(address: str, names: Sequence[str]) -> str:
    """Return a TLS server name that Prometheus can verify against the certificate's `names`.

    This is the address's host, unless the certificate was issued for a different host.
    """
    host = address.rpartition(":")[0].strip("[]")
    return host if host in names or not names else names[0].replace("*", "member")


def scrape_config(
    name: str,
    targets: Targets,
    interval_s: int,
    watch_port: int | None = None,
    rules: str = "",
    secured: Mapping[str, ScrapeTls] | None = None,
    instances: Mapping[str, str] | None = None,
) -> str:
    """Return a Prometheus configuration with the scrape jobs `pd` and `tikv`.

    Targets carry the labels that the upstream TiKV and PD dashboards expect. `watch_port` is the port of `drillyard
    watch --metrics`, and `rules` is the path to a rule file. `secured` maps each address that uses TLS to its TLS
    settings. `instances` gives members an `instance` label other than the address that is scraped.
    """
    cluster = {"tidb_cluster": name}
    lines = [
        f"# Prometheus scrape configuration for cluster {name}.",
        "global:",
        f"  scrape_interval: {interval_s}s",
        f"  evaluation_interval: {interval_s}s",
    ]
    if rules:
        lines.append(f"rule_files: {json.dumps([rules])}")
    lines.append("scrape_configs:")
    for role, members in targets.items():
        lines += _render_jobs(role, members, cluster, secured or {}, instances or {})
    if watch_port is not None:
        lines += [*_render_job_header("drillyard"), *_render_target(f"{LOOPBACK}:{watch_port}", cluster)]
    return "\n".join(lines) + "\n"


def _render_jobs(
    role: Role,
    members: Mapping[str, str],
    cluster: Mapping[str, str],
    secured: Mapping[str, ScrapeTls],
    instances: Mapping[str, str],
) -> list[str]:
    """Return the YAML lines for one role's scrape jobs.

    A job can have only one TLS configuration. Members with a different certificate get a separate job, but keep the
    role as their `job` label.
    """
    jobs: dict[ScrapeTls | None, list[str]] = {}
    for member, address in members.items():
        tls = secured.get(address)
        if tls not in jobs:
            jobs[tls] = _render_job_header(f"{role.value}-{member}" if jobs else role.value, tls)
        labels = {"member": member, **cluster}
        labels |= {"job": role.value} if len(jobs) > 1 else {}
        labels |= {"instance": instances[member]} if member in instances else {}
        jobs[tls] += _render_target(address, labels)
    return [line for job in jobs.values() for line in job]


def _render_job_header(name: str, tls: ScrapeTls | None = None) -> list[str]:
    secure = ["    scheme: https", f"    tls_config: {json.dumps(asdict(tls), ensure_ascii=False)}"] if tls else []
    return [f"  - job_name: {name}", *secure, "    static_configs:"]


def _render_target(address: str, labels: Mapping[str, str]) -> list[str]:
    return [f"      - targets: {json.dumps([address])}", f"        labels: {json.dumps(labels)}"]
