"""A scrape configuration for Prometheus, for the members of one deployment. Pure."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass

from drillyard.model.topology import LOOPBACK, Purpose, Role

PURPOSE = {Role.PD: Purpose.CLIENT, Role.TIKV: Purpose.STATUS}  # the address at which a member serves its metrics
Targets = Mapping[Role, Mapping[str, str]]  # addresses by the members' names


@dataclass(frozen=True, slots=True)
class ScrapeTls:
    """A job's `tls_config`."""

    ca_file: str
    cert_file: str
    key_file: str
    server_name: str


def server_name(address: str, names: Sequence[str]) -> str:
    """Prometheus compares this with the `names` in the certificate, which may have been made for another host."""
    host = address.rpartition(":")[0].strip("[]")
    return host if host in names or not names else names[0].replace("*", "member")


def scrape_config(
    name: str,
    targets: Targets,
    interval_s: int,
    watch_port: int | None = None,
    rules: str = "",
    secured: Mapping[str, ScrapeTls] | None = None,
) -> str:
    """The jobs are called pd and tikv, and each target has the labels of the servers' own dashboards. `watch_port` is
    that of `drillyard watch --metrics`, `rules` the path of a rule file. `secured` has the addresses with TLS."""
    cluster = {"tidb_cluster": name}
    lines = [
        f"# For Prometheus: the members of {name}.",
        "global:",
        f"  scrape_interval: {interval_s}s",
        f"  evaluation_interval: {interval_s}s",
    ]
    if rules:
        lines.append(f"rule_files: {json.dumps([rules])}")
    lines.append("scrape_configs:")
    for role, members in targets.items():
        lines += _jobs(role, members, cluster, secured or {})
    if watch_port is not None:
        lines += [*_job("drillyard"), *_target(f"{LOOPBACK}:{watch_port}", cluster)]
    return "\n".join(lines) + "\n"


def _jobs(
    role: Role, members: Mapping[str, str], cluster: Mapping[str, str], secured: Mapping[str, ScrapeTls]
) -> list[str]:
    """A job has one certificate. Members with another one get a job of their own, and the label of the first."""
    jobs: dict[ScrapeTls | None, list[str]] = {}
    for member, address in members.items():
        tls = secured.get(address)
        if tls not in jobs:
            jobs[tls] = _job(f"{role.value}-{member}" if jobs else role.value, tls)
        jobs[tls] += _target(address, {"member": member, **cluster, **({"job": role.value} if len(jobs) > 1 else {})})
    return [line for job in jobs.values() for line in job]


def _job(name: str, tls: ScrapeTls | None = None) -> list[str]:
    secure = ["    scheme: https", f"    tls_config: {json.dumps(asdict(tls), ensure_ascii=False)}"] if tls else []
    return [f"  - job_name: {name}", *secure, "    static_configs:"]


def _target(address: str, labels: Mapping[str, str]) -> list[str]:
    return [f"      - targets: {json.dumps([address])}", f"        labels: {json.dumps(labels)}"]
