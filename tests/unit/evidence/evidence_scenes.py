"""Sample data for evidence bundle tests: members, probe results, logs and PD responses."""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any

from drillyard.evidence.contents import (
    BundleContents,
    BundleFile,
    BundleSubject,
    HostDiskUsage,
    HostFacts,
    PdHttpResponse,
)
from drillyard.health.causes.cause import Cause
from drillyard.health.checks import evaluate_health
from drillyard.health.report import ClusterStatus, EventKind, Problem, ReportOutcome, TimelineEntry, build_report
from drillyard.model.deployment import Deployment
from drillyard.model.member import DeployedMember, Exit, MemberContainer, MemberFiles
from drillyard.model.observation import ExpectedCluster, Observation, Probe, ProbeFailure, Reading, SelfReportedHealth
from drillyard.model.topology import PURPOSES, Role, Topology

AT = 1_700_000_000.25
TOPOLOGY = Topology.of(1, 2).settle(
    {
        (member.name, purpose): 10_000 + 10 * number + at
        for number, member in enumerate(Topology.of(1, 2).members)
        for at, purpose in enumerate(PURPOSES[member.role])
    }
)
HOSTILE = "<script>alert(1)</script>"


def deployment(directory: Path = Path("/yard/x"), **changes: Any) -> Deployment:
    """Return a sample deployment. `changes` maps member names to dicts of field overrides."""
    members = []
    for member in TOPOLOGY.members:
        files = MemberFiles(directory / "data" / member.name, directory / f"{member.name}.log", directory / "out")
        one = DeployedMember(
            name=member.name,
            role=member.role,
            kind="emulated",
            pid=100,
            running=True,
            paused=False,
            exit=None,
            starts=1,
            started_at=AT - 60,
            addresses=member.addresses,
            argv=("server", f"--name={member.name}", "--password", "hunter2", HOSTILE),
            files=files,
        )
        members.append(replace(one, **changes.get(member.name, {})))
    return Deployment("x", "local", frozenset(), directory, TOPOLOGY, tuple(members), 1, AT - 60)


KILLED = {"running": False, "pid": None, "exit": Exit(None, 9, asked=False, at=AT - 5)}
SAMPLE_CONTAINER = MemberContainer("x-tikv1-1", "f" * 64, "pingcap/tikv:v8.5.5", "unhealthy", f"curl: (7) {HOSTILE}")


def sample_contents(texts: Mapping[str, str] | None = None, **changes: Any) -> BundleContents:
    """Return bundle contents in which tikv1 was killed during a wait and PD's responses are incomplete.

    `changes` is passed to `deployment`.
    """
    there = deployment(**(changes or {"tikv1": KILLED}))
    picture = ClusterStatus(there, observation(there), evaluate_health(observation(there)), 12.5)
    timeline = (
        TimelineEntry(AT - 4, "check pd-quorum failed: late", gate="pd-quorum", what=EventKind.GATE_CLOSED),
        TimelineEntry(AT - 50, "check processes passed", gate="processes", what=EventKind.GATE_OPENED),
    )
    trouble = Problem(
        ReportOutcome.MEMBER_EXITED,
        f"x lost tikv1 (SIGKILL, unexpected) {HOSTILE}",
        lacks=("tikv1 was ended by signal 9", "and one more thing"),
        culprit="tikv1",
        log_lines=("its last words",),
        next_command="drillyard logs tikv1 --name x",
        cause=Cause("killed", "tikv1 was killed externally", "its data is safe", "`drillyard start tikv1`"),
    )
    report = replace(build_report(picture, timeline, {}, ReportOutcome.MEMBER_EXITED), trouble=trouble)
    stores = {"stores": [{"store": {"id": 4, "address": there.members[1].addresses["client"], "state_name": "Up"}}]}
    pd = (
        PdHttpResponse("/health", 200, '{"health":"true"}'),
        PdHttpResponse("/pd/api/v1/stores", 200, json.dumps(stores)),
    )
    return BundleContents(
        BundleSubject("member-exited", there, picture, report, timeline),
        AT,
        texts if texts is not None else {"logs/tikv1.log": LOG},
        {"pd0": pd},
        versions={"drillyard": "1.2.3", "Python": "3.11.7"},
        host=HostFacts("Linux 6.1 x86_64", cpus=2, memory=1 << 33, disks=(HostDiskUsage("/yard/x", 1 << 40, 1 << 30),)),
        kept=(BundleFile("logs/tikv1.log", 2048, 100),),
        redacted=2,
    )


def observation(there: Deployment) -> Observation:
    readings = [Reading(one.name, Probe.PROCESS, AT - 1, AT - 1, one) for one in there.members]
    readings.append(Reading("pd0", Probe.PD_SELF, AT - 1, AT - 0.5, SelfReportedHealth(healthy=False, text=HOSTILE)))
    failed = ProbeFailure("refused", f"nothing listens {HOSTILE}")
    readings += [
        Reading(one.name, Probe.STORE_SELF, AT - 1, AT, failure=failed) for one in there.members_with_role(Role.TIKV)
    ]
    return Observation(1, AT - 1, ExpectedCluster(there.members), tuple(readings))


LOG = f"""[2023/11/14 22:13:10.000 +00:00] [INFO] [lib.rs:80] ["Welcome to TiKV"]
[2023/11/14 22:13:11.000 +00:00] [WARN] [x.rs:1] ["slow"] [key={HOSTILE}]
[2023/11/14 22:13:12.000 +00:00] [ERROR] [x.rs:2] ["cannot write"] [password=hunter2]
[2023/11/14 22:13:13.000 +00:00] [INFO] [x.rs:3] ["No space left on device"]
[2023/11/14 22:13:14.000 +00:00] [FATAL] [x.rs:4] ["giving up"]
"""
