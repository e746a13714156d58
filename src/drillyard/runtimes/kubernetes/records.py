"""Build member records and events from pod status.

Kubernetes does not track whether an exit was requested or whether a process is paused. Drillyard stores both as pod
annotations, which disappear with the pod.
"""

from __future__ import annotations

import json
import re
import signal
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from datetime import datetime
from typing import Any

from drillyard.model.deployment import Deployment, MemberEvent, RuntimeEventKind
from drillyard.model.member import DeployedMember, EndedBy, Exit, MemberContainer
from drillyard.runtimes.kubernetes.manifests import Object

HOLD_ANNOTATION, PAUSE_ANNOTATION = "drillyard/held", "drillyard/paused"
STUCK_S = 20.0  # how long a pod may stay unscheduled while a volume or node is provisioned
SIGNAL_EXIT_BASE = 128
_NO_IMAGE = ("ErrImagePull", "ImagePullBackOff", "ErrImageNeverPull", "InvalidImageName")
_NOT_STARTED = ("CreateContainerConfigError", "CreateContainerError", "RunContainerError")
# Matches scheduler messages about unbound volumes.
_UNBOUND_VOLUME_MESSAGE = re.compile(r"PersistentVolumeClaim|persistent volumes? to bind", re.IGNORECASE)


def hold_annotation(container_id: str, by: EndedBy, at: float, *, is_forced: bool = False) -> dict[str, str]:
    """Return the pod annotation which records that a server is being kept stopped.

    `by` is the command that stopped the server, or UNKNOWN if the exit was not requested.
    """
    return {HOLD_ANNOTATION: json.dumps({"container": container_id, "by": by.value, "at": at, "is_forced": is_forced})}


def container_status(pod: Object, container: str) -> Object:
    """Return a container's status, or an empty dict if the container has not been created yet."""
    return next((one for one in pod["status"].get("containerStatuses", ()) if one["name"] == container), {})


def active_hold(pod: Object, container: str) -> Object | None:
    """Return the pod's parsed `HOLD_ANNOTATION`, which records that the server is being kept stopped.

    Return None if there is no such annotation, or if the container that it names has not exited yet.
    """
    status = container_status(pod, container)
    with suppress(ValueError, LookupError, TypeError):
        hold: Object = json.loads(pod["metadata"]["annotations"][HOLD_ANNOTATION])
        is_over = hold["container"] != status.get("containerID") or "running" not in status["state"]
        return {**hold, "at": float(hold["at"]), "by": EndedBy(hold["by"])} if is_over else None
    return None


def build_member(planned: DeployedMember, pod: Object, now: float) -> DeployedMember:
    """Combine the pod's current state with `planned`, which supplies the name, role, addresses and abilities."""
    name, status = pod["metadata"]["name"], container_status(pod, planned.role.value)
    state, run = status.get("state", {}), status.get("containerID", "")
    spec: Object = next((one for one in pod["spec"]["containers"] if one["name"] == planned.role.value), {})
    health = "healthy" if status.get("ready") else "unhealthy" if "running" in state else ""
    ended = state.get("terminated") or status.get("lastState", {}).get("terminated")
    member = replace(
        planned,
        container=MemberContainer(f"pod/{name}", pod["metadata"]["uid"], spec.get("image", ""), health, run=run),
        started_at=_parse_time((state.get("running") or ended or {}).get("startedAt")),
        starts=1 + status.get("restartCount", 0),
        restarts=status.get("restartCount", 0),
        exit=_parse_exit(ended) if ended else None,
    )
    if (hold := active_hold(pod, planned.role.value)) is not None:
        end = member.exit or Exit(None, None, False, 0.0)
        end = replace(end, asked=bool(hold["by"]), at=hold["at"], by=hold["by"], is_forced=bool(hold.get("is_forced")))
        if "deletionTimestamp" not in pod["metadata"]:
            return replace(
                member, running=False, exit=end, restarts=0, started_at=_parse_time((ended or {}).get("startedAt"))
            )
    # A pod that still runs well after its grace period is stuck, for example on a lost node.
    deadline = _parse_time(pod["metadata"].get("deletionTimestamp"))
    if deadline is not None and (hold is not None or "running" not in state or now < deadline + STUCK_S):
        return mark_starting(planned, "its pod is being replaced", now)
    if "running" in state:
        return replace(member, paused=pod["metadata"].get("annotations", {}).get(PAUSE_ANNOTATION) == run)
    if (stuck := _start_failure(pod, state.get("waiting", {}), now)) is not None:
        return replace(member, running=False, exit=stuck)
    if member.exit is not None:
        is_loop = member.restarts > 0 or state.get("waiting", {}).get("reason") == "CrashLoopBackOff"
        return replace(member, running=False, is_in_crash_loop=is_loop)
    why = _unscheduled_condition(pod).get("message") or state.get("waiting", {}).get("reason") or "pending"
    return mark_starting(member, f"its pod is waiting: {why}", now)


def mark_starting(member: DeployedMember, why: str, now: float) -> DeployedMember:
    return replace(member, running=True, pending=why, started_at=now, exit=None)


def created_at(pod: Object) -> float:
    return _parse_time(pod["metadata"]["creationTimestamp"]) or 0.0


def rejected_pod(event: Object, stateful_set: Object, now: float) -> str:
    """Return the pod that a StatefulSet's FailedCreate event is about, or "" if the event may be out of date."""
    has_tried = stateful_set.get("status", {}).get("observedGeneration") == stateful_set["metadata"]["generation"]
    found = re.search(rf"\b{stateful_set['metadata']['name']}-\d+", event["message"])
    return found[0] if found and has_tried and _is_recurring(event, now) else ""


def rejection_reason(event: Object) -> str:
    return re.sub(r"^.*(?:failed error|is forbidden): ", "", event["message"])


def _is_recurring(event: Object, now: float) -> bool:
    """True if a Kubernetes event has been recurring for a while and is still recent."""
    first, last = (_parse_time(event.get(name)) or 0.0 for name in ("firstTimestamp", "lastTimestamp"))
    # Retries back off exponentially, so an older event may go longer without recurring and still count as recent.
    return last - first >= STUCK_S / 4 and now - last <= last - first + STUCK_S


def _unscheduled_condition(pod: Object) -> Object:
    conditions = pod["status"].get("conditions", ())
    return next(
        (
            condition
            for condition in conditions
            if (condition["type"], condition["status"]) == ("PodScheduled", "False")
        ),
        {},
    )


def _start_failure(pod: Object, waiting: Mapping[str, Any], now: float) -> Exit | None:
    """Return an `Exit` that explains why the pod cannot start, or None if it may still start."""
    since, reason = created_at(pod), waiting.get("reason")
    if (condition := _unscheduled_condition(pod)) and now - since >= STUCK_S:
        message = condition.get("message", "")
        by = EndedBy.UNBOUND if _UNBOUND_VOLUME_MESSAGE.search(message) else EndedBy.UNSCHEDULABLE
        return Exit(None, None, False, since, by=by, error=message)
    if reason in (*_NO_IMAGE, *_NOT_STARTED):
        by = EndedBy.NO_IMAGE if reason in _NO_IMAGE else EndedBy.NOT_STARTED
        return Exit(None, None, False, since, by=by, error=waiting.get("message") or reason)
    return None


def _parse_exit(ended: Object) -> Exit:
    code, at, reason = ended.get("exitCode"), _parse_time(ended.get("finishedAt")) or 0.0, ended.get("reason")
    if reason == "StartError":
        return Exit(None, None, False, at, by=EndedBy.NOT_STARTED, error=ended.get("message", ""))
    if code is not None and SIGNAL_EXIT_BASE < code <= SIGNAL_EXIT_BASE + signal.SIGSYS:
        return Exit(None, code - SIGNAL_EXIT_BASE, False, at, is_oom=reason == "OOMKilled")
    return Exit(code, None, False, at, is_oom=reason == "OOMKilled")


def _parse_time(text: str | None) -> float | None:
    return datetime.fromisoformat(text).timestamp() if text else None


def events_between(before: Deployment | None, after: Deployment, now: float) -> Iterator[MemberEvent]:
    """Yield the member events between two cluster states. If `before` is None, replay each member's current state."""
    earlier = {one.name: one for one in before.members} if before else {}
    for member in after.members:
        was = earlier.get(member.name)
        run, run_before = _run_id(member), _run_id(was)
        is_new_end = member.is_down and (was is None or not was.is_down)
        events: list[tuple[RuntimeEventKind, Exit | None]] = []
        if is_new_end or (run_before and run != run_before):
            events.append((RuntimeEventKind.EXITED, member.exit or Exit(None, None, False, now, by=EndedBy.REMOVED)))
        if run and run != run_before:
            events.append((RuntimeEventKind.STARTED, None))
        if run and member.paused != (was is not None and was.paused and run == run_before):
            events.append((RuntimeEventKind.PAUSED if member.paused else RuntimeEventKind.RESUMED, None))
        for kind, end in events:
            yield MemberEvent(after.name, member.name, kind, now, None, end, is_replay=before is None)


def _run_id(member: DeployedMember | None) -> str:
    """Return an ID for the member's current server process, or "" if the server is not running."""
    return member.container.run if member and member.running and not member.pending and member.container else ""
