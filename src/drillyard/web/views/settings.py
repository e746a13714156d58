"""Reads the members' settings, and finds those on which the members differ."""

from __future__ import annotations

import asyncio
import json
import re
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from drillyard.access import ClusterAccess
from drillyard.actions.files import config_file
from drillyard.actions.store_settings import read_store_settings
from drillyard.errors import DrillyardError, Misuse
from drillyard.inputs.documents import dotted_items
from drillyard.model.topology import Role
from drillyard.operations.host_status import require_host_reachable
from drillyard.web.views.pd_tables import PdTables

CONCURRENT_READS = 32
_PER_MEMBER = re.compile(r"(addr|dir|path|filename)$")  # these settings are expected to differ
_ROLES = {"tikv": Role.TIKV, "tikv-files": Role.TIKV, "pd-files": Role.PD}


async def compare_settings(cluster: ClusterAccess, source: str, pd: PdTables) -> dict[str, Any]:
    """Return the settings in effect (`pd`, `tikv`) or in the configuration files (`pd-files`, `tikv-files`)."""
    if source == "pd":
        return await _read_pd_settings(cluster, pd)
    if source not in _ROLES:
        raise Misuse(f"unknown source of settings {source!r:.40}")
    problems, slots = list[str](), asyncio.Semaphore(CONCURRENT_READS)

    async def read(member: str) -> Mapping[str, Any] | None:
        try:
            async with slots:
                if source == "tikv":
                    return await read_store_settings(cluster, member)
                require_host_reachable(cluster, member)
                return dict(await config_file.run(cluster, member))
        except DrillyardError as error:
            problems.append(f"{member}: {error.problem}")
            return None

    names = [member.name for member in cluster.deployment.members_with_role(_ROLES[source])]
    found = zip(names, await asyncio.gather(*map(read, names)), strict=True)
    return {"rows": group_by_value({name: one for name, one in found if one is not None}), "problems": problems}


async def _read_pd_settings(cluster: ClusterAccess, pd: PdTables) -> dict[str, Any]:
    rows, notes = group_by_value({"": dict(dotted_items(await pd.get("/config")))}), []
    if not cluster.deployment.is_attached:
        with suppress(DrillyardError):
            temporary = await cluster.temporary_settings()
            notes = [f"A temporary value overrides {name}: {value}" for name, value in temporary.items()]
    rows.sort(key=lambda row: not row["name"].startswith(("replication.", "schedule.")))
    return {"rows": rows, "problems": notes}


def group_by_value(members: Mapping[str, Mapping[str, Any]]) -> list[dict[str, Any]]:
    """Return each setting's values, with the members that have each. Differences come first, and None means unset."""
    rows: list[dict[str, Any]] = []
    for name in sorted({name for settings in members.values() for name in settings}):
        values: dict[str | None, list[str]] = {}
        for member, settings in members.items():
            value = settings.get(name)
            values.setdefault(value if isinstance(value, str | None) else json.dumps(value), []).append(member)
        is_shared = len(values) == 1
        groups = [{"value": value, "members": [] if is_shared else own} for value, own in values.items()]
        rows.append({"name": name, "values": groups, "differs": not is_shared and not _PER_MEMBER.search(name)})
    return sorted(rows, key=lambda row: not row["differs"])
