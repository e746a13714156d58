"""A cluster wrapper for client tests that looks up leaders through PD."""

from __future__ import annotations

import json
import os
import signal
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import drillyard
from drillyard.api import SyncCluster
from drillyard.health.report import ReportOutcome
from drillyard.model.topology import PURPOSES, Topology
from tests.support.ports import free_port
from tests.support.waiting import until

READY_S = 40.0  # on a busy machine; a quiet one needs less than three seconds
SERVED_S = 20.0


class ClientCluster:
    """A running cluster, with helpers to query, split and kill it."""

    def __init__(self, cluster: SyncCluster, home: Path | None = None) -> None:
        self.home = home
        self.cluster = cluster
        self.pd_endpoints = list(cluster.pd_endpoints)

    def region_leader(self) -> str:
        """Wait until PD reports a running leader for the first region, and return the member's name."""
        return until(self._region_leader, "PD reports a running region leader")

    def other_store(self) -> str:
        """A TiKV member that does not lead the first region."""
        leader = self.region_leader()
        return next(name for name in self._members("tikv") if name != leader)

    def pds(self) -> dict[str, str]:
        """Return the client address of each running PD member, by name."""
        return self._members("pd")

    def pd_leader(self) -> str:
        return until(self._pd_leader, "PD reports a running PD leader")

    def pids(self) -> list[int]:
        return [row.pid for row in self.cluster.status().members if row.pid is not None]

    def kill_all(self) -> None:
        """Send SIGKILL to all members at once."""
        for pid in self.pids():
            os.kill(pid, signal.SIGKILL)
        until(lambda: not self.pids(), "the keeper has recorded every member's exit")

    def split(self, *keys: bytes) -> None:
        """Split the regions at each of these keys in turn, using PD's scheduling operator API."""
        for key in keys:
            self._split_at(key.hex().upper())

    def _split_at(self, wanted: str) -> None:
        regions = until(lambda: (self.ask("regions") or {}).get("regions"), "PD lists the regions")
        held = next(
            each for each in regions if each["start_key"] < wanted and (not each["end_key"] or wanted < each["end_key"])
        )
        order = {"name": "split-region", "region_id": held["id"], "policy": "usekey", "keys": [wanted]}
        url = f"http://{self.pds()[self.pd_leader()]}/pd/api/v1/operators"
        with urllib.request.urlopen(urllib.request.Request(url, json.dumps(order).encode(), method="POST"), timeout=5):
            pass
        until(lambda: self._is_cut(wanted, len(regions) + 1), f"PD knows the leaders on both sides of {wanted}")

    def _is_cut(self, wanted: str, count: int) -> bool:
        """True if the split is done and PD knows every leader. Some clients do not retry if PD returns no leader."""
        regions = (self.ask("regions") or {}).get("regions", [])
        starts = {each["start_key"] for each in regions if each["leader"].get("id")}
        return wanted in starts and len(starts) == count

    def start(self, *members: str) -> None:
        for member in members:
            self.cluster.start(member)

    def all_members(self) -> list[str]:
        return [row.name for row in self.cluster.status().members]

    def heal(self) -> None:
        """Wait until all health checks pass."""
        report = self.cluster.verify(wait_s=READY_S)
        assert report.ending is ReportOutcome.OK, report.trouble

    def _members(self, role: str) -> dict[str, str]:
        """Return the client address of each running member with this role, by name."""
        rows = self.cluster.status().members
        return {row.name: row.addresses["client"] for row in rows if row.role == role and row.state == "running"}

    def _region_leader(self) -> str | None:
        stores = {s["store"]["id"]: s["store"]["address"] for s in (self.ask("stores") or {}).get("stores", [])}
        regions = (self.ask("regions") or {}).get("regions") or [{}]
        address = stores.get(regions[0].get("leader", {}).get("store_id"))
        return next((name for name, own in self._members("tikv").items() if own == address), None)

    def _pd_leader(self) -> str | None:
        name = (self.ask("leader") or {}).get("name")
        return name if name in self.pds() else None

    def ask(self, path: str) -> Any | None:
        """GET an API path from the first running PD that responds. Return the JSON, or None if none does."""
        for address in self.pds().values():
            try:
                with urllib.request.urlopen(f"http://{address}/pd/api/v1/{path}", timeout=2) as answer:
                    return json.load(answer)
            except (OSError, ValueError):
                continue
        return None


@contextmanager
def started(home: Path, topology: Topology | None = None) -> Iterator[ClientCluster]:
    topology = settled(topology or Topology.of())
    with drillyard.cluster_sync(home=home, topology=topology, timeout_s=READY_S) as cluster:
        yield ClientCluster(cluster, home)


def settled(topology: Topology) -> Topology:
    """Return the topology with free ports assigned."""
    wanted = [(member.name, purpose) for member in topology.members for purpose in PURPOSES[member.role]]
    return topology.settle({key: free_port() for key in wanted})
