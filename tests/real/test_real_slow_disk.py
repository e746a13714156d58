"""Tests `slow-disk` on real local servers, by the servers' own measurements of their fsyncs."""

from __future__ import annotations

import contextlib
import signal
import urllib.request

import pytest
from real_pd import executable

import drillyard
from drillyard.faults.fault import FaultRefused
from drillyard.faults.guard_launcher import LOCK_FILE
from drillyard.health.metric_scrapes import metric_values
from drillyard.system.processes import IS_LINUX, signal_if_same
from tests.support.waiting import until

PATIENCE_S = 90
HISTOGRAMS = {"pd0": "etcd_disk_wal_fsync_duration_seconds", "tikv0": "tikv_raftstore_append_log_duration_seconds"}
pytestmark = [pytest.mark.timeout(400), pytest.mark.skipif(not IS_LINUX, reason="seccomp is a feature of Linux")]


class Disk:
    """The disk of a real member, as that member's metrics show it."""

    def __init__(self, cluster, home, member):
        self.cluster = cluster
        self.home = home
        self.member = member

    def totals(self):
        """Return the number of finished syncs and their total duration."""
        member = next(one for one in self.cluster.status().members if one.name == self.member)
        address = member.addresses.get("status") or member.addresses["client"]
        with urllib.request.urlopen(f"http://{address}/metrics", timeout=10) as answer:
            text = answer.read().decode()
        return [sum(metric_values(text, f"{HISTOGRAMS[self.member]}_{part}")) for part in ("count", "sum")]

    def wait_for_syncs(self, least_s, most_s):
        """Wait for syncs whose mean duration is in this range. PD syncs by itself, but a store needs writes."""

        def is_in_range():
            with contextlib.suppress(OSError, drillyard.NotServed):  # the member may be starting
                count, total_s = self.totals()
                if self.member == "tikv0":
                    self.cluster.put(b"key", b"value")
                until(lambda: self.totals()[0] > count, "a sync", PATIENCE_S, 0.5)
                later_count, later_total_s = self.totals()
                return least_s <= (later_total_s - total_s) / (later_count - count) < most_s

        until(is_in_range, f"syncs of {least_s} to {most_s} s", PATIENCE_S, 0.5)


@pytest.fixture(scope="module", params=HISTOGRAMS)
def disk(request, tmp_path_factory):
    home = tmp_path_factory.mktemp("slow-disk") / "home"
    tikv = str(request.getfixturevalue("real_tikv")) if request.param == "tikv0" else None
    servers = {"pd_binary": str(executable("pd-server-81")), "tikv_binary": tikv, "relays": True}
    with drillyard.cluster_sync(pd=1, tikv=1, home=home, timeout_s=PATIENCE_S, **servers) as cluster:
        yield Disk(cluster, home, request.param)


def test_the_delay_is_measured_survives_a_restart_and_ends(disk):
    with disk.cluster.fault("slow-disk", disk.member, delay_ms=300) as fault:
        assert fault.effect.startswith(f"an fsync on {disk.member} took at least")
        disk.wait_for_syncs(0.3, 0.6)
        disk.cluster.kill(disk.member)
        disk.cluster.start(disk.member)
        disk.wait_for_syncs(0.3, 0.6)
    disk.wait_for_syncs(0, 0.1)
    assert disk.cluster.verify(PATIENCE_S).is_ready


def test_a_member_with_a_hung_disk_can_be_paused_and_killed(disk):
    with disk.cluster.fault("slow-disk", disk.member, delay_ms="1h") as fault:
        assert fault.has_effect
        with disk.cluster.fault("pause", disk.member, force=True) as pause:
            assert pause.has_effect
        disk.cluster.kill(disk.member)
    disk.cluster.start(disk.member)
    assert disk.cluster.verify(PATIENCE_S).is_ready


def test_a_hung_disk_recovers_when_the_guard_is_killed(disk):
    _, total_s = disk.totals()
    disk.cluster.add_fault("slow-disk", disk.member, delay_ms="1h")
    pid, identity, _ = (disk.home / LOCK_FILE).read_text().split()
    assert signal_if_same(int(pid), identity, signal.SIGKILL)
    disk.wait_for_syncs(0, 0.1)
    assert disk.totals()[1] - total_s > 2, "a sync should have hung until the delay expired"
    disk.cluster.heal()
    assert disk.cluster.verify(PATIENCE_S).is_ready


def test_the_fault_is_refused_without_relays(tmp_path):
    servers = {"pd": 1, "tikv": 1, "pd_binary": str(executable("pd-server-81"))}
    with drillyard.cluster_sync(home=tmp_path / "home", timeout_s=PATIENCE_S, **servers) as cluster:
        with pytest.raises(FaultRefused) as refused:
            cluster.add_fault("slow-disk", "pd0")
        assert "--relays" in refused.value.fix
