"""Faults that the client tests inject, each with a function that undoes it."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from drillyard.api import SyncCluster
from tests.support.client_cluster import ClientCluster


@dataclass(frozen=True, slots=True)
class Fault:
    name: str
    choose: Callable[[ClientCluster], str]
    strike: Callable[[SyncCluster, str], object]
    undo: Callable[[SyncCluster, str], object]

    def __str__(self) -> str:
        return self.name


FAULTS = [
    Fault("region leader killed", ClientCluster.region_leader, SyncCluster.kill, SyncCluster.start),
    Fault("another store killed", ClientCluster.other_store, SyncCluster.kill, SyncCluster.start),
    Fault("region leader paused", ClientCluster.region_leader, SyncCluster.pause, SyncCluster.resume),
    Fault("PD leader killed", ClientCluster.pd_leader, SyncCluster.kill, SyncCluster.start),
    Fault("PD leader paused", ClientCluster.pd_leader, SyncCluster.pause, SyncCluster.resume),
]
