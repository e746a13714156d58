"""Test data for the health checks: an observation of a healthy six-member cluster, and helpers that modify it."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Any

from drillyard.model.member import DeployedMember, EndedBy, Exit
from drillyard.model.observation import (
    REGION_CHECKS,
    Answer,
    ExpectedCluster,
    Observation,
    ObservedCount,
    ObservedDataPath,
    ObservedPdHealth,
    ObservedPdMember,
    ObservedPdMembers,
    ObservedStore,
    ObservedStores,
    ObservedTimestamps,
    Probe,
    ProbeFailure,
    Reading,
    SelfReportedHealth,
)
from drillyard.model.topology import Role

NOW = 1_000_000.0
CLUSTER = 7711284821453302416
PDS = ("pd0", "pd1", "pd2")
TIKVS = ("tikv0", "tikv1", "tikv2")


def pd_address(name: str) -> str:
    return f"127.0.0.1:{2379 + 2 * int(name[-1])}"


def store_address(name: str) -> str:
    return f"127.0.0.1:{20160 + int(name[-1])}"


def make_process(running: bool = True, pid: int | None = None, started_at: float = 0.0, **more: Any) -> DeployedMember:
    """Build a member's process state. `code`, `signal`, `asked`, `ended_at` and `by` describe its last exit."""
    told = {name: more.pop(name, usual) for name, usual in (("code", None), ("signal", None), ("asked", False))}
    at, by = more.pop("ended_at", 0.0), more.pop("by", EndedBy.UNKNOWN)
    end = Exit(**told, at=at, by=by) if at or any(told.values()) or told["code"] is not None else None
    return DeployedMember("", Role.PD, pid=pid, running=running, started_at=started_at, exit=end, **more)


def make_member(name: str, role: Role, address: str, status: str = "") -> DeployedMember:
    return DeployedMember(name, role, addresses={"client": address, "status": status})


STARTED = ExpectedCluster(
    members=(
        *(make_member(name, Role.PD, pd_address(name)) for name in PDS),
        *(make_member(name, Role.TIKV, store_address(name), f"127.0.0.1:{20180 + i}") for i, name in enumerate(TIKVS)),
    ),
    cluster_id=CLUSTER,
    heartbeat_fresh_s=5.0,
)


def make_reading(member: str, probe: Probe, answer: Answer) -> Reading:
    return Reading(member, probe, NOW - 0.01, NOW, answer)


def members_seen() -> ObservedPdMembers:
    listed = tuple(ObservedPdMember(name, (f"http://{pd_address(name)}",)) for name in PDS)
    return ObservedPdMembers(CLUSTER, "pd0", listed)


def stores_seen() -> ObservedStores:
    return ObservedStores(
        tuple(
            ObservedStore(i + 1, store_address(name), "Up", NOW - 0.5, leader_count=1 if i == 0 else 0, region_count=1)
            for i, name in enumerate(TIKVS)
        )
    )


def healthy_observation() -> Observation:
    """Return an observation of a healthy cluster with three PD members, three stores and one region."""
    readings = [make_reading(name, Probe.PROCESS, make_process(True, 100, NOW - 60)) for name in (*PDS, *TIKVS)]
    for name in PDS:
        readings.append(make_reading(name, Probe.PD_MEMBERS, members_seen()))
        readings.append(make_reading(name, Probe.PD_SELF, SelfReportedHealth(True)))
        readings.append(make_reading(name, Probe.PD_HEALTH, ObservedPdHealth(tuple((pd, True) for pd in PDS))))
    readings += [make_reading(name, Probe.STORE_SELF, SelfReportedHealth(True)) for name in TIKVS]
    readings.append(make_reading("pd0", Probe.TIMESTAMPS, ObservedTimestamps((1_000_000_000, 1), (1_000_000_000, 2))))
    readings.append(make_reading("pd0", Probe.STORES, stores_seen()))
    readings.append(make_reading("pd0", Probe.REGION_COUNT, ObservedCount(1)))
    readings.append(make_reading("pd0", Probe.MAX_REPLICAS, ObservedCount(3)))
    readings += [make_reading("pd0", check, ObservedCount(0)) for check in REGION_CHECKS]
    readings.append(make_reading("tikv0", Probe.DATA_PATH, ObservedDataPath(2, "tikv0")))
    return Observation(1, NOW, STARTED, tuple(readings))


def without_reading(observation: Observation, gone: Reading) -> Observation:
    return replace(observation, readings=tuple(r for r in observation.readings if r is not gone))


def with_failure(observation: Observation, gone: Reading, failure: ProbeFailure) -> Observation:
    failed = replace(gone, answer=None, failure=failure)
    return replace(observation, readings=tuple(failed if r is gone else r for r in observation.readings))


def with_response(probe: Probe, answer: Answer, member: str = "") -> Callable[[Observation], Observation]:
    """Return a function that replaces the probe's response for `member`, or for all members by default."""

    def change(observation: Observation) -> Observation:
        return replace(
            observation,
            readings=tuple(
                replace(r, answer=answer) if r.probe is probe and member in ("", r.member) else r
                for r in observation.readings
            ),
        )

    return change


def with_store_entry(name: str, **changes: object) -> Callable[[Observation], Observation]:
    """Return a function that changes a store's entry in PD's store list. `gone=True` removes the entry."""

    def change(observation: Observation) -> Observation:
        stores = []
        listed = observation.cluster_answer(Probe.STORES, ObservedStores) or stores_seen()
        for seen in listed.stores:
            if seen.address != store_address(name):
                stores.append(seen)
            elif not changes.get("gone"):
                stores.append(replace(seen, **changes))  # type: ignore[arg-type]
        return with_response(Probe.STORES, ObservedStores(tuple(stores)))(observation)

    return change


def with_reading(member: str, probe: Probe, result: Answer | ProbeFailure) -> Callable[[Observation], Observation]:
    """Return a function that adds a reading to an observation."""
    is_failure = isinstance(result, ProbeFailure)
    reading = Reading(member, probe, NOW, NOW, failure=result) if is_failure else make_reading(member, probe, result)
    return lambda observation: observation.with_readings([reading])
