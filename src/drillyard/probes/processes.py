"""Builds the parts of an observation that come from the runtime: the expected members and their process states."""

from __future__ import annotations

import contextlib
from collections.abc import Mapping
from dataclasses import replace

from drillyard.model.deployment import Deployment
from drillyard.model.observation import ExpectedCluster, Probe, Reading
from drillyard.model.topology import Config, Role

# A heartbeat is stale after this many heartbeat intervals or after `MAX_HEARTBEAT_AGE_S`, whichever is shorter.
FRESH_HEARTBEATS = 5
MAX_HEARTBEAT_AGE_S = 20.0


def build_expected_state(deployment: Deployment, cluster_id: int | None, since: float | None = None) -> ExpectedCluster:
    """Return the members, cluster ID and timing limits that the health checks should expect."""
    configs = [deployment.topology.config_of(member) for member in deployment.topology.of_role(Role.TIKV)]
    intervals = [_parse_duration(config.get("raftstore.pd-store-heartbeat-tick-interval", "10s")) for config in configs]
    fresh_s = min(MAX_HEARTBEAT_AGE_S, FRESH_HEARTBEATS * max(intervals, default=MAX_HEARTBEAT_AGE_S))
    election_s = min(map(_election_timeout_s, configs), default=1.0)
    return with_write_mode(ExpectedCluster(deployment.members, cluster_id, fresh_s, since, election_s), deployment)


def with_write_mode(expected: ExpectedCluster, deployment: Deployment) -> ExpectedCluster:
    """Set whether and how the probes may write."""
    is_transactional = deployment.may_write and deployment.is_transactional
    return replace(
        expected,
        may_write=deployment.may_probe_writes or is_transactional,
        why_not_written=deployment.why_no_write_probes,
        is_transactional=is_transactional,
    )


def _election_timeout_s(config: Config) -> float:
    ticks = config.get("raftstore.raft-election-timeout-ticks")
    return _parse_duration(config.get("raftstore.raft-base-tick-interval", "1s")) * (
        ticks if isinstance(ticks, int) else 10
    )


def process_readings(
    deployment: Deployment, now: float, ignored: Mapping[str, float] | None = None
) -> tuple[Reading, ...]:
    ignored = ignored or {}
    return tuple(
        Reading(
            member.name,
            Probe.PROCESS,
            now,
            now,
            replace(
                member,
                is_waiting=member.is_held_back and deployment.is_up,
                is_exit_ignored=member.exit is not None and member.exit.at <= ignored.get(member.name, 0.0),
            ),
        )
        for member in deployment.members
    )


def _parse_duration(text: object) -> float:
    """Parse a duration such as "500ms" into seconds. Fall back to TiKV's default heartbeat interval of 10 s."""
    units = {"ms": 0.001, "s": 1.0, "m": 60.0, "h": 3600.0}
    for unit in ("ms", "s", "m", "h"):
        number = str(text).removesuffix(unit)
        if number != str(text):
            with contextlib.suppress(ValueError):
                return float(number) * units[unit]
    return 10.0
