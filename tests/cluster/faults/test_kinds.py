"""Inject faults into server processes, observe their effects independently, and check that healing undoes them.

`virtual/test_fault_symptoms.py` covers every fault kind on virtual time.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Iterator
from typing import TYPE_CHECKING

import httpx
import psutil
import pytest

from drillyard.actions.executor import ActionExecutor
from drillyard.actions.requests import ActionResult, Outcome
from drillyard.faults.ledger import FaultState
from drillyard.health.audit_log import parse_audit_line
from drillyard.model.audited_request import AuditedRequest
from drillyard.runtimes.local.spawn import SECRET_FILE
from drillyard.wire import controls, kvrpcpb, metapb
from drillyard.wire.services import TIKV
from tests.support.tikv_members import call
from tests.support.waiting import until

if TYPE_CHECKING:
    from conftest import Faults


@pytest.fixture(autouse=True)
def _healthy_cluster(faults: Faults) -> Iterator[None]:
    """Start each test with all members healthy, because a fault that would break quorum is rejected."""
    faults.at.heal()
    yield
    faults.heal_all()


def pid_of(faults: Faults, member: str) -> int:
    return next(row.pid or 0 for row in faults.at.cluster.status().members if row.name == member)


def test_kill(faults: Faults) -> None:
    before = pid_of(faults, "tikv1")
    fault = faults.add("kill", "tikv1")
    assert fault.has_effect
    assert not psutil.pid_exists(before)
    until(lambda: faults.state("tikv1") != "running", "the runtime to notice the exit")
    assert faults.heal(fault).state is FaultState.UNDONE
    assert faults.state("tikv1") == "running"


def test_restarting_the_member_resolves_a_kill_fault(faults: Faults) -> None:
    fault = faults.add("kill", "tikv1")
    faults.at.cluster.start("tikv1")
    until(lambda: not faults.active(), "the guard to notice the restart")
    assert faults.heal(fault).by == "handled"


def test_repeating_kill_fault(faults: Faults) -> None:
    fault = faults.add("kill", "tikv2", every_s=0.1)
    faults.at.cluster.start("tikv2")
    first = until(lambda: faults.state("tikv2") != "running", "tikv2 to be killed again")
    assert first
    assert faults.heal(fault).state is FaultState.UNDONE
    assert faults.state("tikv2") == "running"


def test_pause(faults: Faults) -> None:
    fault = faults.add("pause", "pd1")
    assert psutil.Process(pid_of(faults, "pd1")).status() == psutil.STATUS_STOPPED
    until(lambda: faults.state("pd1") == "paused", "the runtime to notice the pause")
    faults.heal(fault)
    until(lambda: faults.state("pd1") == "running", "pd1 to resume")


def test_stutter(faults: Faults) -> None:
    fault = faults.add("stutter", "tikv0", stop_ms=60, run_ms=20)
    process = psutil.Process(pid_of(faults, "tikv0"))
    for wanted in (True, False, True):
        until(lambda is_=wanted: (process.status() == psutil.STATUS_STOPPED) == is_, f"stopped={wanted}")
    faults.get("tikv0", "/status")
    faults.heal(fault)
    assert process.status() != psutil.STATUS_STOPPED


def test_latency_to_clients(faults: Faults) -> None:
    with_fault = faults.add("latency", "tikv1", delay_ms=300, peer="clients")
    began = time.monotonic()
    faults.get("tikv1", "/status")
    assert time.monotonic() - began >= 0.3
    faults.heal(with_fault)
    assert faults.get("tikv1", "/drillyard/links")["rules"] == []


def test_packet_loss(faults: Faults) -> None:
    fault = faults.add("packet-loss", "tikv1", percent=30, peer="clients")
    assert "packets lost: " in fault.effect

    def is_late() -> bool:
        began = time.monotonic()
        faults.get("tikv1", "/status")
        return time.monotonic() - began >= 0.2

    until(is_late, "a response delayed by retransmission")


def test_cut_from_clients_also_after_a_restart(faults: Faults) -> None:
    fault = faults.add("cut", "tikv2", peer="clients", direction="from")
    with pytest.raises(OSError, match="timed out"):
        faults.get("tikv2", "/status", timeout_s=1.0)
    faults.at.cluster.restart("tikv2")
    until(lambda: link_rules(faults, "tikv2"), "the restarted process to get the link rules")
    faults.heal(fault)
    faults.get("tikv2", "/status")


def link_rules(faults: Faults, member: str) -> object:
    try:
        return faults.get(member, "/drillyard/links", timeout_s=2.0)["rules"]
    except OSError:
        return None


def test_cut_between_two_members(faults: Faults) -> None:
    fault = faults.add("cut", "pd0", peer="pd1")
    assert fault.has_effect
    held = until(lambda: faults.get("pd0", "/drillyard/links")["held_bytes"], "the cut link to hold back data")
    assert held > 0
    faults.get("pd0", "/health")  # clients can still reach pd0
    faults.heal(fault)
    for member in faults.at.all_members():
        assert faults.get(member, "/drillyard/links") == {"rules": [], "connections": 0, "held_bytes": 0}


def available_space(faults: Faults, member: str) -> str:
    row = next(row for row in faults.at.cluster.status().members if row.name == member)
    stores = (faults.at.ask("stores") or {}).get("stores", [])
    return next(
        (s["status"].get("available", "") for s in stores if s["store"]["address"] == row.addresses["client"]), ""
    )


@pytest.mark.parametrize(("left_mb", "shown"), [(300, ("300", "299")), (0, ("0B",))])
def test_low_space(faults: Faults, left_mb: int, shown: tuple[str, ...]) -> None:
    before = available_space(faults, "tikv1")
    fault = faults.add("low-space", "tikv1", left_mb=left_mb)
    assert fault.has_effect
    assert available_space(faults, "tikv1").startswith(shown)
    faults.heal(fault)
    until(lambda: available_space(faults, "tikv1")[:2] == before[:2], "PD to report the original free space")


def act(faults: Faults, name: str, **arguments: str) -> ActionResult:
    async def call() -> ActionResult:
        async with faults.yard.open_cluster(faults.name) as cluster:
            return await ActionExecutor(cluster).call(name, arguments)

    return asyncio.run(call())


def test_a_full_store_serves_again_when_its_disk_has_grown(faults: Faults) -> None:
    leader = faults.at.region_leader()
    fault = faults.add("low-space", leader, left_mb=0)
    other = next(name for name in ("tikv0", "tikv1") if name != leader)
    refused = act(faults, "grow-disk", member=other)
    assert (refused.outcome, refused.why) == (Outcome.FAILED, f"{other}'s disk cannot be enlarged")
    assert act(faults, "grow-disk", member=leader).outcome is Outcome.DONE
    assert not faults.active()
    assert faults.heal(fault).by == "handled"
    assert faults.at.cluster.verify(90).is_ready  # the store measures its disk once a minute
    faults.at.cluster.put(b"grown", b"yes")


def test_slow_disk_also_after_a_restart(faults: Faults) -> None:
    def delay_ms(member: str) -> object:
        try:
            return faults.get(member, controls.SYNCS)["delay_ms"]
        except OSError:
            return None

    leader = faults.at.region_leader()
    added = [faults.add("slow-disk", member, delay_ms=200) for member in (leader, "pd1")]
    assert all(fault.has_effect for fault in added)
    began = time.monotonic()
    faults.at.cluster.put(b"slow", b"yes")
    assert time.monotonic() - began >= 0.2 or faults.at.region_leader() != leader
    faults.at.cluster.restart(leader)
    until(lambda: delay_ms(leader) == 200, "the restarted process to get the fsync delay")
    faults.heal_all()
    assert (delay_ms(leader), delay_ms("pd1")) == (0, 0)


def test_members_show_neither_their_control_paths_nor_the_secret(faults: Faults) -> None:
    file = faults.directory / SECRET_FILE
    assert file.stat().st_mode & 0o777 == 0o600
    shown = [path.read_text() for part in ("logs/*", "config/*", "*.json*") for path in faults.directory.glob(part)]
    with httpx.Client(timeout=20) as client:
        for member, config in (("tikv0", "/config"), ("pd0", "/pd/api/v1/config")):
            url = f"http://{faults.address(member)}"
            unknown = client.get(f"{url}/other/path")
            for path in (controls.LINKS, controls.SPACE, controls.SYNCS):
                answer = client.get(url + path)
                assert (answer.status_code, answer.text) == (404, unknown.text)
            shown += [client.get(url + path).text for path in (config, "/metrics")]
            shown += psutil.Process(pid_of(faults, member)).cmdline()
    for word in (file.read_text(), "slow-disk", "packet-loss", "stutter", controls.LINKS, controls.SYNCS):
        assert not any(word in text for text in shown), word


def test_forwarded_pd_request_is_audit_logged_once(faults: Faults) -> None:
    def logged() -> list[AuditedRequest]:
        lines = (line for log in faults.directory.glob("logs/pd*.log") for line in log.read_text().splitlines())
        return [found for line in lines if (found := parse_audit_line(line)) and found.path.startswith("/store/99")]

    with httpx.Client(timeout=20) as client:
        for number in range(3):
            url = f"http://{faults.address(f'pd{number}')}/pd/api/v1/store/99{number}?force=true"
            until(lambda url=url: client.delete(url).status_code == 404, "PD to return 404 for the unknown store")
    wanted = [AuditedRequest("DELETE", f"/store/99{number}", {"force": ["true"]}, None) for number in range(3)]
    assert sorted(logged(), key=lambda one: one.path) == wanted


def test_evict_leaders(faults: Faults) -> None:
    leader = faults.at.region_leader()
    fault = faults.add("evict-leaders", leader)
    assert fault.has_effect
    assert faults.at.region_leader() != leader
    assert "evict-leader-scheduler" in (faults.at.ask("schedulers") or [])
    faults.heal(fault)
    assert "evict-leader-scheduler" not in (faults.at.ask("schedulers") or [])


def test_lock_left(faults: Faults) -> None:
    fault = faults.add("lock-left", "user", keys=3)
    assert lock_at(faults, b"user1").primary_lock.startswith(b"user")
    faults.heal(fault)
    assert not lock_at(faults, b"user1").primary_lock


def lock_at(faults: Faults, key: bytes) -> kvrpcpb.LockInfo:
    """Return the lock that blocks a read of the latest version of `key`, or an empty `LockInfo`."""
    region = (faults.at.ask("regions") or {})["regions"][0]
    leader = faults.at.region_leader()
    context = kvrpcpb.Context(
        region_id=region["id"],
        region_epoch=metapb.RegionEpoch(**region["epoch"]),
        peer=metapb.Peer(id=region["leader"]["id"], store_id=region["leader"]["store_id"]),
    )
    address = next(row.addresses["client"] for row in faults.at.cluster.status().members if row.name == leader)
    request = kvrpcpb.GetRequest(context=context, key=key, version=int(time.time() * 1000 + 1000) << 18)
    answer = call(address, TIKV.KvGet, request)
    assert not answer.HasField("region_error"), answer
    return answer.error.locked
