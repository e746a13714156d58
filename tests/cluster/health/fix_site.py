"""A cluster on which printed fixes are tried, with data and other services' state that no fix may lose."""

from __future__ import annotations

import asyncio
import inspect
import re
import shlex
from pathlib import Path
from unittest.mock import patch

import pytest

from drillyard.access import ClusterAccess, OperationContext
from drillyard.actions.table import actions
from drillyard.cli.main import app
from drillyard.clients import garbage_collection
from drillyard.clients.etcd import encode_base64
from drillyard.health.causes.cause import Cause
from drillyard.model.topology import Role
from drillyard.operations.findings import collect_findings
from drillyard.operations.up import verify

ROWS = [b"row%d" % number for number in range(8)]
BACKUP, BACKUP_KEY = "pitr-1-pause-guard", encode_base64("/backup/checkpoint")
EVICTED = "tikv2"  # someone else has evicted this store's leaders
READ_ONLY = {"verify", "status", "logs", "diagnose", "fault list"}


def commands_in(fix: str) -> list[str]:
    """Return the fix's command lines. A bare `drillyard attach` only names the command that takes an option."""
    return [command for command in re.findall(r"`drillyard ([^`]+)`", fix) if command != "attach"]


def is_changing(command: str) -> bool:
    words = shlex.split(command)
    if "--help" in words:
        return False
    return actions()[words[1]].changes if words[0] == "act" else not READ_ONLY & {words[0], " ".join(words[:2])}


async def paste(scope: OperationContext, command: str) -> int:
    """Run a command line and return its exit code. It runs in this event loop, where a virtual cluster is reachable."""

    def for_home(home=None, listener=None):
        return scope

    with patch.object(OperationContext, "for_home", for_home), patch("drillyard.cli.runner.run", lambda _, run: run()):
        result = app(shlex.split(command), prog_name="drillyard", standalone_mode=False)
        return await result if inspect.isawaitable(result) else result


class Site:
    def __init__(self, cluster: ClusterAccess, folder: Path, patches: pytest.MonkeyPatch, tls_files=None) -> None:
        self.cluster, self.folder, self.patches = cluster, folder, patches
        self.viewed_as = cluster.name  # the name under which the cluster is diagnosed
        self.pd_leader = ""
        self.tls_files = tls_files
        self.tasks: list[asyncio.Task[None]] = []  # they run until the test ends
        self._old_version = 0

    async def run(self, *steps) -> None:
        """Run each step: a command line, a number of seconds to wait, or a function of this site."""
        for step in steps:
            if isinstance(step, str):
                follower = "pd1" if self.pd_leader == "pd0" else "pd0"
                command = step.replace("$leader", self.pd_leader).replace("$follower", follower)
                assert await paste(self.cluster.scope, f"{command} --name {self.cluster.name}") == 0, command
            elif isinstance(step, int):
                await asyncio.sleep(step)
            elif inspect.isawaitable(result := step(self)):
                await result
            await self.cluster.refresh()

    async def diagnose(self, wait_s: float | None = None) -> list[Cause]:
        """Return the findings, except the planted eviction, and the cause that the health checks report."""
        async with self.cluster.scope.open_cluster(self.viewed_as) as cluster:
            problem = (await verify(cluster, wait_s)).trouble
            causes = [finding.as_cause() for finding in await collect_findings(cluster, problem)]
        causes += [problem.cause] if problem and problem.cause else []
        return [cause for cause in causes if (cause.name, cause.members) != ("leaders-evicted", (EVICTED,))]

    async def plant_state(self) -> None:
        """Write two versions of some rows, and add a backup that needs the older one and an eviction."""
        async with self.cluster.txn_client(30) as client:
            for value in (b"old", b"new"):
                transaction = await client.begin()
                self._old_version = transaction.start_ts
                for row in ROWS:
                    transaction.put(row, value)
                await transaction.commit()
            await garbage_collection.set_service_safe_point(client, BACKUP, self._old_version, 86400)
        await self.cluster.request_etcd("kv/put", {"key": BACKUP_KEY, "value": BACKUP_KEY})
        if any(member.name == EVICTED for member in self.cluster.deployment.members):
            await self.run(f"act evict-leaders member={EVICTED}")
        self.pd_leader = await self.cluster.pd.leader()

    async def read_state(self) -> set[tuple[object, ...]]:
        """Return facts that must still hold after a fix. A count of N is N facts, so it may grow but not shrink."""
        pd, facts = self.cluster.pd, set()
        async with self.cluster.txn_client(30) as client:
            for version in (self._old_version, None):
                facts |= {("row", *pair) for pair in (await (await client.snapshot(version)).batch_get(ROWS)).items()}
        counts = {
            "max-replicas": await pd.max_replicas(),
            "replicas": min(len(region["peers"]) for region in await pd.regions(1000)),
            "PD members": len(await pd.members()),
            "stores": sum(one.running for one in self.cluster.deployment.members_with_role(Role.TIKV)),
        }
        facts |= {(name, number + 1) for name, count in counts.items() for number in range(count)}
        held = (await pd.request("GET", "/gc/safepoint"))["service_gc_safe_points"] or ()
        facts |= {("safe point", one["safe_point"]) for one in held if one["service_id"] == BACKUP}
        facts |= {("scheduler", one.full_name) for one in await pd.schedulers()}
        kept = await self.cluster.request_etcd("kv/range", {"key": BACKUP_KEY})
        return facts | {("etcd key", one["value"]) for one in kept.get("kvs", ())}
