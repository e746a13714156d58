"""Tests the PD leader's metrics for settings, store limits, store labels and schedulers."""

from __future__ import annotations

from test_alerts import Pd

from drillyard.wire import drillpb, metapb


def test_the_leader_exports_its_settings() -> None:
    pd = Pd()
    pd.apply(setting=drillpb.PdSetting(key="replication.location-labels", value='["zone"]'))
    pd.apply(label_store=drillpb.PdStoreLabels(store_id=1, labels=[metapb.StoreLabel(key="zone", value="z1")]))
    pd.apply(limit_store=drillpb.PdStoreLimit(store_id=2, rate=7, add_peer=True))
    schedulers = pd.coordinator.placement.schedulers
    schedulers.sync_with_settings(pd.cluster.settings)
    schedulers.pause("balance-region-scheduler", pd.now_ns(), 60)
    lines = pd.registry.render().decode().splitlines()
    for line in (
        'pd_cluster_placement_status{type="label",name="zone:z1"} 1',
        'pd_cluster_placement_status{type="label",name="zone:unknown"} 2',
        'pd_cluster_store_limit{store="2",type="add-peer"} 7',
        'pd_cluster_store_limit{store="2",type="remove-peer"} 15',
        'pd_cluster_store_limit{store="3",type="add-peer"} 15',
        'pd_scheduler_status{kind="balance-region-scheduler",type="allow"} 0',
        'pd_scheduler_status{kind="balance-leader-scheduler",type="allow"} 1',
        'pd_config_status{type="enable-makeup-replica"} 1',
        'pd_config_status{type="low-space-ratio"} 0.8',
    ):
        assert line in lines
