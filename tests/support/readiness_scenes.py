"""Test data for the health checks: an observation of a healthy six-member cluster, and helpers that modify it."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Any

from drillyard.model.member import DeployedMember, EndedBy, Exit
from drillyard.model.observation import (
    REGION_CHECKS,
    Answer,
    CountSeen,
    DataPathSeen,
    Failure,
    Observation,
    PdHealthSeen,
    PdMemberSeen,
    PdMembersSeen,
    Probe,
    Reading,
    SelfSeen,
    Started,
    StoreSeen,
    StoresSeen,
    TimestampsSeen,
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


def process(running: bool = True, pid: int | None = None, started_at: float = 0.0, **more: Any) -> DeployedMember:
    """Build a member's process state. `code`, `signal`, `asked`, `ended_at` and `by` describe its last exit."""
    told = {name: more.pop(name, usual) for name, usual in (("code", None), ("signal", None), ("asked", False))}
    at, by = more.pop("ended_at", 0.0), more.pop("by", EndedBy.UNKNOWN)
    end = Exit(**told, at=at, by=by) if at or any(told.values()) or told["code"] is not None else None
    return DeployedMember("", Role.PD, pid=pid, running=running, started_at=started_at, exit=end, **more)


def started(name: str, role: Role, address: str, status: str = "") -> DeployedMember:
    return DeployedMember(name, role, addresses={"client": address, "status": status})


STARTED = Started(
    members=(
        *(started(name, Role.PD, pd_address(name)) for name in PDS),
        *(started(name, Role.TIKV, store_address(name), f"127.0.0.1:{20180 + i}") for i, name in enumerate(TIKVS)),
    ),
    cluster_id=CLUSTER,
    heartbeat_fresh_s=5.0,
)


def read(member: str, probe: Probe, answer: Answer) -> Reading:
    return Reading(member, probe, NOW - 0.01, NOW, answer)


def members_seen() -> PdMembersSeen:
    listed = tuple(PdMemberSeen(name, (f"http://{pd_address(name)}",)) for name in PDS)
    return PdMembersSeen(CLUSTER, "pd0", listed)


def stores_seen() -> StoresSeen:
    return StoresSeen(
        tuple(
            StoreSeen(i + 1, store_address(name), "Up", NOW - 0.5, leader_count=1 if i == 0 else 0, region_count=1)
            for i, name in enumerate(TIKVS)
        )
    )


def healthy() -> Observation:
    """Return an observation of a healthy cluster with three PD members, three stores and one region."""
    readings = [read(name, Probe.PROCESS, process(True, 100, NOW - 60)) for name in (*PDS, *TIKVS)]
    for name in PDS:
        readings.append(read(name, Probe.PD_MEMBERS, members_seen()))
        readings.append(read(name, Probe.PD_SELF, SelfSeen(True)))
        readings.append(read(name, Probe.PD_HEALTH, PdHealthSeen(tuple((pd, True) for pd in PDS))))
    readings += [read(name, Probe.STORE_SELF, SelfSeen(True)) for name in TIKVS]
    readings.append(read("pd0", Probe.TIMESTAMPS, TimestampsSeen((1_000_000_000, 1), (1_000_000_000, 2))))
    readings.append(read("pd0", Probe.STORES, stores_seen()))
    readings.append(read("pd0", Probe.REGION_COUNT, CountSeen(1)))
    readings.append(read("pd0", Probe.MAX_REPLICAS, CountSeen(3)))
    readings += [read("pd0", check, CountSeen(0)) for check in REGION_CHECKS]
    readings.append(read("tikv0", Probe.DATA_PATH, DataPathSeen(2, "tikv0")))
    return Observation(1, NOW, STARTED, tuple(readings))


def without(observation: Observation, gone: Reading) -> Observation:
    return replace(observation, readings=tuple(r for r in observation.readings if r is not gone))


def failing(observation: Observation, gone: Reading, failure: Failure) -> Observation:
    failed = replace(gone, answer=None, failure=failure)
    return replace(observation, readings=tuple(failed if r is gone else r for r in observation.readings))


def saying(probe: Probe, answer: Answer, member: str = "") -> Callable[[Observation], Observation]:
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


def store(name: str, **changes: object) -> Callable[[Observation], Observation]:
    """Return a function that changes a store's entry in PD's store list. `gone=True` removes the entry."""

    def change(observation: Observation) -> Observation:
        stores = []
        listed = observation.answer_once(Probe.STORES, StoresSeen) or stores_seen()
        for seen in listed.stores:
            if seen.address != store_address(name):
                stores.append(seen)
            elif not changes.get("gone"):
                stores.append(replace(seen, **changes))  # type: ignore[arg-type]
        return saying(Probe.STORES, StoresSeen(tuple(stores)))(observation)

    return change


def also(member: str, probe: Probe, result: Answer | Failure) -> Callable[[Observation], Observation]:
    """Return a function that adds a reading to an observation."""
    is_failure = isinstance(result, Failure)
    reading = Reading(member, probe, NOW, NOW, failure=result) if is_failure else read(member, probe, result)
    return lambda observation: observation.with_readings([reading])
