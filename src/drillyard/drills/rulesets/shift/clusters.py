"""The cluster of a shift or an episode. Its layout and settings are drawn, so that an operator has to look them up."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from random import Random

from drillyard.drills.rulesets.shift.rules import DEFAULT_STORE_LIMIT
from drillyard.drills.spec.drill import ClusterSetup, ScriptStep
from drillyard.load.plan import LoadPlan
from drillyard.load.properties import BANK
from drillyard.model.topology import Config

ZONES = ("zone-a", "zone-b", "zone-c")
PD_MEMBERS = ("pd0", "pd1", "pd2")
CACHE, CAPACITY, RESERVED_SPACE = "storage.block-cache.capacity", "raftstore.capacity", "storage.reserve-space"
ENTRY_LIMIT, WRITE_QUOTA = "raftstore.raft-entry-max-size", "quota.foreground-write-bandwidth"
HEARTBEAT = "raftstore.pd-store-heartbeat-tick-interval"
# All stores of a cluster have the same one of these values. There are too many for an operator to try them in turn.
SETTING_CHOICES: Mapping[str, Sequence[str]] = {
    setting: [f"{number}{unit}" for number in numbers]
    for setting, numbers, unit in (
        (CACHE, range(768, 1281, 8), "MiB"),
        (CAPACITY, range(40, 100), "GiB"),
        (RESERVED_SPACE, range(128, 900, 4), "MiB"),
        (ENTRY_LIMIT, range(9, 41), "MiB"),
        (WRITE_QUOTA, range(30, 90), "MiB"),
        (HEARTBEAT, range(7000, 12_001, 50), "ms"),
        ("raftstore.raft-log-gc-size-limit", range(40, 100), "MiB"),
        ("server.grpc-keepalive-time", range(5, 60), "s"),
    )
}
NEEDS_RESTART = (CAPACITY, RESERVED_SPACE)
MEMORY_CHOICES_GIB = (4, 6, 8)
_DEFAULT_INTERVALS = {  # TiKV's, instead of the short ones that drills use
    "raftstore.raft-base-tick-interval": "1s",
    "raftstore.raft-store-max-leader-lease": "9s",
    "raftstore.pd-heartbeat-tick-interval": "60s",
}
_ACCOUNTS_PER_REGION = 10
_TRANSFERS_PER_S = 2.5


@dataclass(frozen=True, slots=True)
class GeneratedCluster:
    zones: Mapping[str, str]  # store -> zone
    machines: Mapping[str, str]  # store -> the asset tag by which colleagues know its host
    pd_leader: str
    settings: Mapping[str, str]
    memory_gib: int  # the limit of every store
    regions: int
    min_stores_per_zone: int

    @property
    def spare(self) -> str:
        return f"tikv{len(self.zones)}"

    def stores_in(self, zone: str) -> list[str]:
        return [store for store, own in self.zones.items() if own == zone]

    def build_setup(self, pd_settings: Config, region_mib: int) -> ClusterSetup:
        limit = {"method": "POST", "path": "/stores/limit", "body": f'{{"rate": {DEFAULT_STORE_LIMIT}}}'}
        hidden = {"emulator.nominal-region-size": f"{region_mib}MiB", "emulator.memory-limit": f"{self.memory_gib}GiB"}
        return ClusterSetup(
            tikv=len(self.zones),
            spare_tikv=1,
            regions=self.regions,
            pd_leader=self.pd_leader,
            labels={
                store: {"zone": zone, "host": store, "machine": self.machines[store]}
                for store, zone in self.zones.items()
            },
            spread_by="zone",
            pd_settings=pd_settings,
            tikv_settings={**_DEFAULT_INTERVALS, **self.settings, **hidden},
            steps=(
                ScriptStep("pd-send", limit),
                ScriptStep("remove-scheduler", {"scheduler": "evict-slow-store-scheduler"}),
            ),
        )

    def build_load(self, cycle_s: int = 0) -> LoadPlan:
        """Transactions depend on PD too. An audit of all accounts would depend on every store, so there is none."""
        return LoadPlan(
            BANK,
            rate=_TRANSFERS_PER_S,
            keys=_ACCOUNTS_PER_REGION * self.regions,
            distribution="uniform",
            properties={"readproportion": "0", "updateproportion": "1"},
            cycle_s=cycle_s,
        )


def draw_cluster(chance: Random, *, stores: int, regions: int, min_stores_per_zone: int) -> GeneratedCluster:
    zones = chance.sample(ZONES, len(ZONES)) * stores
    names = [f"tikv{number}" for number in range(stores)]
    return GeneratedCluster(
        zones=dict(zip(names, chance.sample(zones[:stores], stores), strict=True)),
        machines={name: f"m{tag}" for name, tag in zip(names, chance.sample(range(100, 1000), stores), strict=True)},
        pd_leader=chance.choice(PD_MEMBERS),
        settings={name: chance.choice(values) for name, values in SETTING_CHOICES.items()},
        memory_gib=chance.choice(MEMORY_CHOICES_GIB),
        regions=regions,
        min_stores_per_zone=min_stores_per_zone,
    )
