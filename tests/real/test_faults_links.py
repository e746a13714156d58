"""Tests faults on real servers, as processes and in containers, by their effect on clients and PD."""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import time

import psutil
import pytest
from compose_subject import EMULATED, REAL_PD, docker, remove_project
from plain_compose import image_of_binary
from real_pd import executable

import drillyard
from drillyard.access import OperationContext
from drillyard.clients.calls import CallFailed
from drillyard.faults.guard_launcher import LOCK_FILE
from tests.support.ports import free_ports
from tests.support.waiting import until

NAME = "faults"
PATIENCE_S = 90
MIB = 1 << 20
pytestmark = pytest.mark.timeout(400)


class Place:
    def __init__(self, cluster, home, real):
        self.cluster = cluster
        self.home = home
        self.real = real  # a member that is a real server

    def through_access(self, work):
        async def run():
            async with OperationContext.for_home(self.home).open_cluster(NAME) as access:
                await access.connect()
                return await work(access)

        return asyncio.run(run())

    def answer_times(self, count=1, timeout_s=2.0):
        """Return the real member's response times as seen by a client, with infinity for a failed request."""

        async def one(access):
            began = time.monotonic()
            try:
                await access.ask(access.member(self.real), "GET", "/status", timeout_s=timeout_s)
            except CallFailed:
                return float("inf")
            return time.monotonic() - began

        async def each(access):
            return [await one(access) for _ in range(count)]

        return self.through_access(each)

    def answers(self):
        return self.answer_times() != [float("inf")]

    def available(self):
        return self.through_access(lambda access: access.store_of("tikv1")).available

    def is_cut(self):
        trouble = self.cluster.verify().trouble
        return trouble is not None and trouble.cause is not None and trouble.cause.name == "link-cut"


@pytest.fixture(scope="module", params=["processes", "containers", "processes, real TiKV", "containers, real TiKV"])
def place(request, tmp_path_factory):
    folder = tmp_path_factory.mktemp("faults")
    tikv = request.getfixturevalue("real_tikv") if "TiKV" in request.param else None
    with contextlib.ExitStack() as stack:
        if request.param.startswith("processes"):
            wanted = {"pd_binary": str(executable("pd-server-81")), "tikv_binary": tikv and str(tikv), "relays": True}
        else:
            patch = stack.enter_context(pytest.MonkeyPatch.context())
            patch.setenv("DRILLYARD_RELAY_IMAGE", EMULATED.tikv)
            for name, port in zip(("PD_PORT", "TIKV_PORT", "TIKV_STATUS_PORT"), free_ports(3), strict=True):
                patch.setenv(name, str(port))
            image = stack.enter_context(image_of_binary(tikv, folder / "image")) if tikv else REAL_PD.tikv
            stack.callback(remove_project, f"drillyard-{NAME}")
            wanted = {"runtime": "compose", "profile": "laptop", "pd_image": REAL_PD.pd, "tikv_image": image}
        home = folder / "home"
        with drillyard.cluster_sync(name=NAME, home=home, timeout_s=PATIENCE_S, **wanted) as cluster:
            yield Place(cluster, home, "tikv1" if tikv else "pd1")
    assert not docker("ps", "-aq", "--filter", f"label=drillyard.relay={NAME}")
    assert not [one for one in psutil.process_iter(["cmdline"]) if f"{home}/deployments" in str(one.info["cmdline"])]


def test_latency(place):
    with place.cluster.fault("latency", place.real, peer="clients", delay_ms=300) as fault:
        assert "responds to clients in" in fault.effect
        assert 0.3 <= place.answer_times(timeout_s=20)[0] < float("inf")


def test_packet_loss(place):
    with place.cluster.fault("packet-loss", place.real, peer="clients", percent=20) as fault:
        assert "packets lost:" in fault.effect
        until(
            lambda: max(place.answer_times(3)) >= 0.2, "a response is delayed by a retransmission", timeout_s=PATIENCE_S
        )


def test_stutter(place):
    with place.cluster.fault("stutter", place.real, stop_ms=200, run_ms=5) as fault:
        assert "% of the time" in fault.effect
        until(
            lambda: 0.1 <= max(place.answer_times(3, 20)) < float("inf"), "a response is delayed", timeout_s=PATIENCE_S
        )


def test_low_space(place):
    # The second round covers a real store that has not yet refreshed its disk usage after the first fault.
    for left_mb in (500, 100) if place.real == "tikv1" else (100,):
        with place.cluster.fault("low-space", "tikv1", left_mb=left_mb) as fault:
            assert fault.has_effect
            assert (left_mb - 20) * MIB < place.available() < (left_mb + 1) * MIB
    until(lambda: place.available() > 600 * MIB, "PD reports the whole disk", timeout_s=PATIENCE_S)


def test_a_cut_between_two_members_leaves_clients_alone(place):
    ends = {"tikv0", "tikv1"}
    if place.real not in ends:  # cutting a link to the PD leader is diagnosed as a different cause
        ends = {"pd0", "pd1", "pd2"} - {place.cluster.verify(wait_s=PATIENCE_S).pd_leader}
    with place.cluster.fault("cut", min(ends), peer=max(ends)):
        until(place.is_cut, "verify reports the cut link", timeout_s=PATIENCE_S)
        until(place.answers, "a client gets a response", timeout_s=PATIENCE_S)
    assert place.cluster.verify(wait_s=PATIENCE_S).is_ready


def test_a_cut_outlasts_a_restart_and_ends_with_a_killed_guard(place):
    place.cluster.add_fault("cut", place.real, peer="clients")
    assert not place.answers()
    place.cluster.kill(place.real)
    place.cluster.start(place.real)

    def is_silent():
        """True if requests time out. A server that is still starting would refuse them immediately."""
        began = time.monotonic()
        return not place.answers() and time.monotonic() - began >= 2.0

    until(is_silent, "the restarted member is unreachable", timeout_s=PATIENCE_S)
    os.kill(int((place.home / LOCK_FILE).read_text().split()[0]), signal.SIGKILL)
    until(place.answers, "the cut ends by itself", timeout_s=PATIENCE_S)
    place.cluster.heal()
    assert place.cluster.verify(wait_s=PATIENCE_S).is_ready
