"""Collects the logs and host facts that the members of an attached cluster serve over gRPC."""

from __future__ import annotations

import asyncio
import json
from contextlib import suppress
from dataclasses import asdict

from drillyard.clients.calls import CallFailed, Dial
from drillyard.clients.diagnostics import DiagnosticsClient
from drillyard.evidence.contents import BundleSubject
from drillyard.health.log_location import locate_log
from drillyard.model.member import DeployedMember
from drillyard.model.topology import Role

MAX_MEMBERS, MAX_LINES = 16, 5000
LOG_SPAN_S = 3600.0
SEARCH_TIMEOUT_S = 5.0


async def read_served_files(subject: BundleSubject, dial: Dial, now: float) -> dict[str, bytes]:
    """Return files for the bundle, keyed by relative path."""
    read = await asyncio.gather(*(_read_member(member, dial, now) for member in choose_members(subject)))
    return {path: text.encode() for files in read for path, text in files.items()}


def choose_members(subject: BundleSubject) -> list[DeployedMember]:
    """Each search costs its server a scan, so take the subjects of the findings first, then PD, then other stores."""
    named = [name for finding in subject.findings or () for name in finding.subjects]
    rank = {name: at for at, name in enumerate(dict.fromkeys(named))}
    members = (member for member in subject.deployment.members if member.serves_its_log)
    return sorted(members, key=lambda one: (rank.get(one.name, len(rank)), one.role is not Role.PD))[:MAX_MEMBERS]


async def _read_member(member: DeployedMember, dial: Dial, now: float) -> dict[str, str]:
    client, log_path = DiagnosticsClient(member.address, dial, SEARCH_TIMEOUT_S), f"logs/{member.name}.log"

    def without_log(why: str) -> dict[str, str]:
        return {log_path: f"[drillyard: {why}; the log is {locate_log(member)}]\n"}

    if not member.running:
        return without_log(f"{member.name} is down")
    try:
        found = await client.tail(MAX_LINES, now, now - LOG_SPAN_S)
    except CallFailed as failure:
        return without_log(failure.text)
    note = "[drillyard: the search reached its size limit]\n" if found.is_cut else ""
    text = note + "".join(f"{line}\n" for line in found.lines)
    files = {log_path: text} if text else without_log("the search found no recent lines")
    with suppress(CallFailed):
        files[f"hosts/{member.name}.json"] = json.dumps(asdict(await client.machine()), indent=1) + "\n"
    return files
