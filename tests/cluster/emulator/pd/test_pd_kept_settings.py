"""Tests that PD persists the settings from its configuration file at the first start and ignores later edits."""

import json

from drillyard.emulator.placement.cluster import ClusterState
from drillyard.emulator.placement.config import CurrentSettings, PdOptions
from drillyard.emulator.placement.coordinator import Coordinator, Proposal
from drillyard.emulator.placement.settings import PlacementSettings
from drillyard.wire import drillpb

SECOND_NS = 10**9
OURS = PlacementSettings(max_replicas=1, max_store_down_time=1200 * SECOND_NS, location_labels=("zone", "host"))


def lead(cluster: ClusterState, placing: PlacementSettings) -> tuple[CurrentSettings, list[Proposal]]:
    """Simulate a new leader with its own configuration file. Return its settings and the commands it proposes."""
    options = PdOptions("pd1", "", "", "", "", "", "", placing=placing)
    settings = CurrentSettings(options, lambda: cluster.settings)
    coordinator = Coordinator(cluster, settings, (1000, 2000))
    coordinator.tick(SECOND_NS)
    coordinator.tick(2 * SECOND_NS)
    return settings, coordinator.take_output().proposals


def carry_out(cluster: ClusterState, proposals: list[Proposal]) -> None:
    for proposal in proposals:
        cluster.apply(proposal.command.SerializeToString())


def test_the_first_configuration_file_is_persisted() -> None:
    cluster = ClusterState()
    settings, proposals = lead(cluster, OURS)
    assert (settings.placement_settings(), proposals) == (
        OURS,
        [],
    )  # nothing is persisted before the cluster is bootstrapped
    cluster.bootstrapped = True
    settings, proposals = lead(cluster, OURS)
    assert len(proposals) == 1
    carry_out(cluster, proposals)
    settings, proposals = lead(cluster, PlacementSettings(max_replicas=5))
    assert (settings.placement_settings(), proposals) == (OURS, [])
    assert ClusterState.from_message(cluster.to_message()).settings == cluster.settings


def test_an_api_change_overrides_the_file() -> None:
    cluster = ClusterState()
    cluster.bootstrapped = True
    _, proposals = lead(cluster, OURS)
    change = drillpb.PdSetting(key="replication.max-replicas", value=json.dumps(3))
    cluster.apply(drillpb.PdCommand(setting=change).SerializeToString())  # applied before the leader's command
    carry_out(cluster, proposals)
    settings, _ = lead(cluster, OURS)
    assert settings.placement_settings() == PlacementSettings(
        3, OURS.location_labels, max_store_down_time=1200 * SECOND_NS
    )
