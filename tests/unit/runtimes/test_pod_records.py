"""Tests for deriving member states and events from Kubernetes pods."""

from dataclasses import replace
from itertools import pairwise
from pathlib import Path

import pytest

from drillyard.health.report import member_state_name
from drillyard.model.deployment import Deployment
from drillyard.model.member import DeployedMember, EndedBy
from drillyard.model.topology import Role, Topology
from drillyard.runtimes.kubernetes.records import PAUSE_ANNOTATION, build_member, events_between, hold_annotation

MADE = "1970-01-01T00:16:40Z"  # Unix time 1000
RUNS = {"running": {"startedAt": MADE}}
KILLED = {"terminated": {"exitCode": 137, "reason": "Error", "startedAt": MADE, "finishedAt": MADE}}
OOM = {"terminated": {**KILLED["terminated"], "reason": "OOMKilled"}}


def member(state=None, last=None, *, run="a", restarts=0, unscheduled="", now=1100.0, **metadata):
    status = {"name": "tikv", "containerID": run, "state": state, "lastState": last or {}, "restartCount": restarts}
    conditions = [{"type": "PodScheduled", "status": "False", "message": unscheduled}] if unscheduled else []
    pod = {
        "metadata": {"name": "tikv-0", "uid": "u", "creationTimestamp": MADE, **metadata},
        "spec": {"containers": [{"name": "tikv", "image": "i"}]},
        "status": {"conditions": conditions, "containerStatuses": [status] if state else []},
    }
    return build_member(DeployedMember("tikv0", Role.TIKV), pod, now)


def waiting(reason):
    return {"waiting": {"reason": reason}}


HELD = hold_annotation("a", EndedBy.KILL, 1050.0)


@pytest.mark.parametrize(
    ("found", "state", "by"),
    [
        (member(RUNS), "running", None),
        (member(RUNS, annotations={PAUSE_ANNOTATION: "a"}), "paused", None),
        (member(RUNS, KILLED, run="b", annotations={PAUSE_ANNOTATION: "a"}), "running", EndedBy.UNKNOWN),
        (member(RUNS, annotations=HELD), "running", None),
        (member(KILLED, annotations=HELD), "stopped", EndedBy.KILL),
        (member(RUNS, KILLED, run="b", restarts=1, annotations=HELD), "stopped", EndedBy.KILL),
        (
            member(RUNS, KILLED, run="b", annotations=hold_annotation("a", EndedBy.UNKNOWN, 1.0)),
            "exited",
            EndedBy.UNKNOWN,
        ),
        (member(RUNS, annotations={"drillyard/held": "["}), "running", None),
        (member(KILLED, deletionTimestamp=MADE), "starting", None),
        (member(RUNS, deletionTimestamp=MADE, now=990.0), "starting", None),
        (member(RUNS, deletionTimestamp=MADE), "running", None),
        (member(waiting("ContainerCreating")), "starting", None),
        (member(waiting("ImagePullBackOff")), "exited", EndedBy.NO_IMAGE),
        (member(unscheduled="1 Insufficient memory", now=1005.0), "starting", None),
        (member(unscheduled="1 Insufficient memory"), "exited", EndedBy.UNSCHEDULABLE),
        (member(unscheduled="pod has unbound immediate PersistentVolumeClaims"), "exited", EndedBy.UNBOUND),
        (member(unscheduled="1 node(s) didn't find available persistent volumes to bind"), "exited", EndedBy.UNBOUND),
    ],
)
def test_member_state_and_exit_cause(found, state, by):
    assert (member_state_name(found), found.exit and found.exit.by) == (state, by)


def test_crash_loop_keeps_last_exit():
    found = member(waiting("CrashLoopBackOff"), OOM, restarts=3)
    assert (found.is_in_crash_loop, found.starts, found.exit.signal, found.exit.is_oom) == (True, 4, 9, True)
    assert not member(KILLED).is_in_crash_loop


def test_each_change_is_one_event():
    states = [
        member(RUNS),
        member(RUNS, annotations={PAUSE_ANNOTATION: "a"}),
        member(RUNS),
        member(KILLED, annotations=HELD),
        member(RUNS, KILLED, run="b", annotations=HELD),
        member(waiting("ContainerCreating")),
        member(RUNS, run="c"),
        member(RUNS, KILLED, run="d"),
    ]
    empty = Deployment("d", "kubernetes", frozenset(), Path(), Topology.of(), (), None, None)
    seen = [replace(empty, members=(one,)) for one in states]
    told = [[one.kind.value for one in events_between(*pair, 0.0)] for pair in pairwise(seen)]
    assert told == [["paused"], ["resumed"], ["exited"], [], [], ["started"], ["exited", "started"]]
