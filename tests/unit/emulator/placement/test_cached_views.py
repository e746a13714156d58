"""Test that the HTTP views that use `HeartbeatCache.summarise` are never stale."""

from copy import deepcopy
from itertools import product

import pytest
from placement_bench import HOUR_NS, MIB, Bench

from drillyard.emulator.placement import views
from drillyard.emulator.placement.heartbeat_cache import HeartbeatCache
from drillyard.wire import drillpb, metapb, pdpb

LEFT, RIGHT = 7, 8


def two_regions():
    bench = Bench().stores(1, 2, 3, 4)
    bench.region(LEFT, "1 2 3", keys=(b"", b"m"))
    bench.region(RIGHT, "2 3 4L", keys=(b"m", b""))
    return bench


def peer(store_id):
    return metapb.Peer(id=100 * LEFT + store_id, store_id=store_id)


def heartbeat(bench, **fields):
    usual = {"region": bench.cluster.regions.get(LEFT), "leader": peer(1), "approximate_size": 10 * MIB}
    bench.reports.on_region_heartbeat(pdpb.RegionHeartbeatRequest(**usual | fields))


def apply(bench, **command):
    assert bench.cluster.apply(drillpb.PdCommand(**command).SerializeToString()).refusal is None


def change_metadata(bench, stores=(1, 2, 3), end_key=b"m"):
    """Change the replicated metadata of the left region, without a heartbeat."""
    epoch = deepcopy(bench.cluster.regions.get(LEFT).region_epoch)
    epoch.version += 1
    apply(bench, put_region=metapb.Region(id=LEFT, end_key=end_key, region_epoch=epoch, peers=map(peer, stores)))


CHANGES = {
    "traffic": lambda bench: heartbeat(
        bench, bytes_written=1, bytes_read=2, keys_written=3, keys_read=4, cpu_usage=5, approximate_keys=6
    ),
    "size": lambda bench: heartbeat(bench, approximate_size=200 * MIB),
    "leader": lambda bench: heartbeat(bench, leader=peer(2)),
    "pending peer": lambda bench: heartbeat(bench, pending_peers=[peer(3)]),
    "down peer": lambda bench: heartbeat(bench, down_peers=[pdpb.PeerStats(peer=peer(3), down_seconds=40)]),
    "down for longer": lambda bench: heartbeat(bench, down_peers=[pdpb.PeerStats(peer=peer(3), down_seconds=50)]),
    "heartbeat dropped": lambda bench: bench.reports.remove_region(LEFT),
    "peer added": lambda bench: change_metadata(bench, stores=(1, 2, 3, 4)),
    "leader removed": lambda bench: change_metadata(bench, stores=(2, 3)),
    "merge": lambda bench: change_metadata(bench, end_key=b""),
    "region dropped": lambda bench: apply(bench, forget_region=RIGHT),
    "store added": lambda bench: apply(bench, put_store=metapb.Store(id=5, address="s5", version="8.1.0")),
}


def states_after(first):
    """Yield a cluster before and after the change `first`, and again after each possible second change."""
    for second in CHANGES:
        bench = two_regions()
        yield bench, "no change"
        for name in (first, second):
            CHANGES[name](bench)
            yield bench, name


def summaries(bench):
    cluster, reports = bench.cluster, bench.reports
    checks = {
        (kind, replicas): views.regions_matching_check(kind, cluster, reports, replicas)
        for kind, replicas in product(views.REGION_CHECKS, (3, 5))
    }
    return checks, views.StoreRenderer(cluster, reports, bench.now_ns, HOUR_NS).render_stores()


@pytest.mark.parametrize("change", CHANGES)
def test_store_totals_and_region_checks_equal_uncached_ones(change, monkeypatch):
    for bench, last_change in states_after(change):
        with monkeypatch.context() as patch:
            patch.setattr(HeartbeatCache, "summarise", lambda self, name, cluster, compute: compute())
            expected = summaries(bench)
        assert summaries(bench) == expected, last_change


@pytest.mark.parametrize("change", CHANGES)
def test_encoded_regions_equal_rendered_regions(change):
    for bench, last_change in states_after(change):
        metas, reports = list(bench.cluster.regions), bench.reports
        rendered = [views.render_region(meta, reports.regions.get(meta.id), reports.leader_of(meta)) for meta in metas]
        encoded = views.encode_regions(metas, bench.cluster, reports)
        assert views.go_json(encoded, indent=0) == views.go_json(rendered, indent=0), last_change


def test_a_summary_is_reused_while_only_traffic_changes():
    bench = two_regions()
    summary = bench.reports.summarise("name", bench.cluster, object)
    CHANGES["traffic"](bench)
    assert bench.reports.summarise("name", bench.cluster, object) is summary


def test_a_summary_is_not_reused_for_another_state_with_the_same_version():
    bench = two_regions()
    summary = bench.reports.summarise("name", bench.cluster, object)
    assert bench.reports.summarise("name", two_regions().cluster, object) is not summary
