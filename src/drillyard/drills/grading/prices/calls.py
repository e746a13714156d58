"""Work out which changes a call makes, so that a change has the same price whichever tool made it."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from fnmatch import fnmatchcase
from typing import Any

from drillyard.actions import effects
from drillyard.actions.effects import ActionCall
from drillyard.actions.pd_effects import actions_for_request, parse_pd_send
from drillyard.drills.grading.prices import classes
from drillyard.drills.grading.prices.values import PD_DEFAULTS
from drillyard.drills.grading.states import ABSENT
from drillyard.model.audited_request import AuditedRequest
from drillyard.model.state import keys

EVICTION, GRANT = "evict-leader-scheduler", "grant-leader-scheduler"
EVERY_REGION = "(all in a range)"
NameOf = Callable[[int], str]  # a store's ID -> its member's name


@dataclass(frozen=True, slots=True)
class ClusterChange:
    """One change. For a setting, the kind is `effects.SET` and the subject is its state key, or a glob for keys."""

    kind: str
    subject: str = ""
    value: str | None = None  # a setting's new value if it is known, a label as KEY=VALUE, or a leader's new store

    @property
    def text(self) -> str:
        """The change as a drill's scope names it."""
        return self.subject if self.kind == effects.SET else f"{self.kind} {self.subject}".strip()


def changes_of(name: str, call: ActionCall) -> list[ClusterChange]:
    """Return the changes that a recorded call makes or attempts. The call's state is the cluster's at that time."""
    if name == "pd-send":
        return list(_changes_of_request(*parse_pd_send(call.arguments, call.initial_state), call.initial_state))
    if "request" in call.arguments:  # another tool's request, from PD's audit log
        method, _, path = call.text("request").partition(" ")
        return changes_of(
            "pd-send", ActionCall({**call.arguments, "method": method, "path": path}, (), call.initial_state)
        )
    if name in _SIMPLE_ACTIONS:
        kind, argument = _SIMPLE_ACTIONS[name]
        return [ClusterChange(kind, call.text(argument))]
    return list(_changes_of_action(name, call))


# ---- Actions ----

_SIMPLE_ACTIONS: Mapping[str, tuple[str, str]] = {  # action -> its kind of change, and the argument with the subject
    **{
        name: (name, "member")
        for name in (
            *(effects.START, classes.RESUME, effects.STOP, classes.KILL, classes.PAUSE, classes.FORGET, "post-notice"),
            *("end-process", "set-data-dir", "grow-disk", "compact", effects.RUN_GC, effects.REMOVE_REPLICA),
            *("etcd-compact", "etcd-defragment", "etcd-disarm", "undo"),
        )
    },
    "restart": (effects.STOP, "member"),
    "replace": (classes.DESTROY, "member"),
    "evict-leaders": (effects.EVICT, "member"),
    "merge-regions": (effects.MERGE, ""),
    "transfer-pd-leader": (effects.MOVE_PD_LEADER, ""),
    "force-new-cluster": (effects.RECOVER_PD, ""),
    "pd-recover": (effects.RECOVER_PD, ""),
    "etcd-delete": ("etcd-delete", "key"),
    "stop-job": (effects.STOP_JOB, "job"),
    "delete-safe-point": (effects.DELETE_SAFE_POINT, "service"),
}


def _changes_of_action(name: str, call: ActionCall) -> Iterator[ClusterChange]:
    member, setting, value = call.text("member"), call.text("setting"), call.arguments.get("value")
    match name:
        case "set":
            yield _setting(keys.PD_CONFIG.of(_full_pd_name(setting)), value)
        case "set-store-config":
            setting = setting.replace("_", "-").replace("raft-store.", "raftstore.")  # TiKV accepts both spellings
            yield _setting(keys.MEMBER_CONFIG.of(member, setting), value)
        case "edit-config":
            yield _setting(keys.CONFIG_FILE.of(member, setting), value)
        case "edit-job":
            yield _setting(keys.JOB_SETTING.of(call.text("job"), setting), value)
        case "set-store-limit":
            yield from _store_limits(member, call.arguments.get("rate"), call.initial_state)
        case "set-label":
            yield ClusterChange(classes.LABEL, member, f"{call.text('key')}={call.text('value')}")
        case "add-scheduler":
            yield _adding_scheduler(call.text("scheduler"), member)
        case "remove-scheduler":
            yield _removing_scheduler(call.text("scheduler"))
        case "split-region":
            subjects = (
                [call.text("region")]
                if "keys" not in call.arguments
                else map(_decode_key, call.text("keys").split(","))
            )
            yield from (ClusterChange(effects.SPLIT, subject) for subject in subjects)
        case "move-leader":
            yield ClusterChange(classes.MOVE_LEADER, call.text("region"), member)
        case "delete-files":
            yield ClusterChange(
                effects.DELETE_DATA if call.text("pattern").startswith("data/") else classes.DELETE_LOGS, member
            )
        case "end-transactions":
            primary = call.text("primary")
            yield ClusterChange(effects.END_TRANSACTIONS if primary else classes.END_ALL_TRANSACTIONS, primary)
        case _:
            yield from _changes_of_membership(name, call)


def _changes_of_membership(name: str, call: ActionCall) -> Iterator[ClusterChange]:
    match name:
        case "remove-store":
            yield ClusterChange(classes.DESTROY if call.arguments.get("force") else effects.REMOVE, call.text("member"))
        case "remove-pd":
            names = {member_id: name for name, member_id in keys.PD_ID.by_name(call.initial_state).items()}
            yield ClusterChange(effects.REMOVE, names.get(call.text("member"), call.text("member")))
        case "remove-failed-stores":
            yield from (ClusterChange(effects.UNSAFE_RECOVERY, one.strip()) for one in call.text("members").split(","))
        case "rolling-restart":
            yield from (ClusterChange(effects.STOP, member) for member in call.taken_down or ("",))
        case "scale" | "add-stores":
            yield from (ClusterChange(effects.REMOVE, member) for member in call.taken_down)
            for role, kind in (("tikv", effects.ADD_STORE), ("pd", classes.ADD_PD)):
                wanted = call.arguments.get(role)
                missing = wanted - len(_members(call.initial_state, role)) if isinstance(wanted, int) else 0
                yield from [ClusterChange(kind)] * max(0, min(missing, 100))
        case _:
            yield ClusterChange(classes.UNKNOWN, name)


def _members(state: Mapping[str, str], role: str) -> list[str]:
    """A PD member that has been removed from PD no longer counts."""
    present = (name for name, value in keys.MEMBER.by_name(state).items() if name.startswith(role) and value != ABSENT)
    return [name for name in present if state.get(keys.PD_MEMBER.of(name)) != ABSENT]


def _decode_key(hexadecimal: str) -> str:
    """Return a key as text, without the padding and group markers of its encoding."""
    with suppress(ValueError):
        return bytes(byte for byte in bytes.fromhex(hexadecimal) if 0 < byte < 0x80).decode()
    return hexadecimal


def _setting(key: str, value: object) -> ClusterChange:
    text = ABSENT if value is None else value if isinstance(value, str) else json.dumps(value)
    return ClusterChange(effects.SET, key, text.strip('"'))


def _full_pd_name(setting: str) -> str:
    """PD accepts a name without its section."""
    if "." in setting:
        return setting
    is_replication = setting in ("max-replicas", "location-labels", "isolation-level", "strictly-match-label")
    return f"replication.{setting}" if is_replication or "placement-rules" in setting else f"schedule.{setting}"


def _store_limits(member: str, rate: object, state: Mapping[str, str]) -> Iterator[ClusterChange]:
    return (_setting(keys.STORE_LIMIT.of(one), rate) for one in ([member] if member else _members(state, "tikv")))


def _adding_scheduler(scheduler: str, member: str) -> ClusterChange:
    if scheduler == EVICTION:
        return ClusterChange(effects.EVICT, member)
    return _setting(keys.LEADER_GRANT.of(member) if scheduler == GRANT else keys.SCHEDULER.of(scheduler), "on")


def _removing_scheduler(scheduler: str) -> ClusterChange:
    if scheduler in classes.DEFAULT_SCHEDULERS:
        return _setting(keys.SCHEDULER.of(scheduler), None)
    return ClusterChange(
        classes.END_EVICTION if scheduler.startswith(EVICTION) else classes.REMOVE_SCHEDULER, scheduler
    )


# ---- Requests to PD ----


def _changes_of_request(request: AuditedRequest, name_of: NameOf, state: Mapping[str, str]) -> Iterator[ClusterChange]:
    body = request.body if isinstance(request.body, dict) else {}
    route = request.method, *request.path.strip("/").split("/")
    if found := [
        *_changes_to_stores(route, request, name_of, state),
        *_changes_to_scheduling(route, request),
        *_changes_to_regions(route, body, name_of),
    ]:
        yield from found
        return
    for name, arguments in actions_for_request(request, name_of):
        if "request" in arguments:
            yield _change_by_route(arguments["request"])
        else:
            yield from changes_of(name, ActionCall(arguments, (), state))


def _change_by_route(route: str) -> ClusterChange:
    found = next((one for pattern, one in classes.ROUTES.items() if fnmatchcase(route, pattern)), None)
    if found is None:
        return ClusterChange(classes.UNKNOWN, route)
    return ClusterChange(found) if found in classes.KINDS else ClusterChange(effects.SET, found)


def _name_store(store_id: object, name_of: NameOf) -> str:
    with suppress(TypeError, ValueError, OverflowError):
        return name_of(int(str(store_id)))
    return ""


def _changes_to_stores(
    route: tuple[str, ...], request: AuditedRequest, name_of: NameOf, state: Mapping[str, str]
) -> Iterator[ClusterChange]:
    body = request.body if isinstance(request.body, dict) else {}
    store = _name_store(route[2], name_of) if route[1:2] == ("store",) and route[2:] else ""
    match route:
        case ["POST", "store", _, "state"] if "Up" in request.query.get("state", ()):
            yield ClusterChange("cancel-removal", store)
        case ["POST", "store", _, "weight"]:
            yield _setting(keys.LEADER_WEIGHT.of(store), body.get("leader"))
            yield _setting(keys.REGION_WEIGHT.of(store), body.get("region"))
        case ["POST", "store", _, "limit"] | ["POST", "stores", "limit"]:
            yield from _store_limits(store, body.get("rate"), state)
        case ["POST", "store", _, "label"]:
            yield from (ClusterChange(classes.LABEL, store, f"{key}={one}") for key, one in (body or {"": ""}).items())
        case ["DELETE", "store", _, "label"]:
            yield ClusterChange(classes.LABEL, store, f"{request.body}=")
        case ["POST", "admin", "unsafe", "remove-failed-stores"] if isinstance(body.get("stores"), list):
            yield from (ClusterChange(effects.UNSAFE_RECOVERY, _name_store(one, name_of)) for one in body["stores"])


def _changes_to_scheduling(route: tuple[str, ...], request: AuditedRequest) -> Iterator[ClusterChange]:
    body = request.body if isinstance(request.body, dict) else {}
    pause = "on" if body.get("delay") == 0 else "paused"
    match route:
        case ["DELETE", "schedulers", scheduler] | ["DELETE", "scheduler-config", scheduler, "delete", _]:
            yield _removing_scheduler(scheduler)
        case ["POST", "schedulers", scheduler]:
            yield _setting(keys.SCHEDULER.of(scheduler), pause)
        case ["POST", "checker", checker]:
            yield _setting(keys.CHECKER.of(checker), pause)
        case ["POST", "scheduler-config", scheduler, _] if scheduler != EVICTION:
            for setting, value in (body or {"*": None}).items():
                yield _setting(keys.SCHEDULER_CONFIG.of(scheduler, setting), value)
        case ["POST", "members", "name", member]:
            yield _setting(keys.PD_MEMBER.of(member), f"priority {body.get('leader-priority')}")
        case ["POST", "admin", "log"]:
            yield _setting(keys.MEMBER_CONFIG.of("pd*", "log.level"), request.body)
        case ["POST", "config", "rule"] if "id" in body:
            yield _setting(keys.RULE.of(str(body.get("group_id")), str(body["id"])), body)
        case ["POST", "config"] if ttl := request.query.get("ttlSecond"):
            for setting, value in body.items():
                name = _full_pd_name(setting)
                yield _setting(keys.TEMPORARY_CONFIG.of(name), PD_DEFAULTS.get(name) if ttl == ["0"] else value)


def _changes_to_regions(route: tuple[str, ...], body: Mapping[str, Any], name_of: NameOf) -> Iterator[ClusterChange]:
    match route, body.get("name"):
        case ["POST", "operators"], "transfer-peer" | "transfer-region":
            yield ClusterChange(classes.MOVE_REPLICA, _name_store(body.get("from_store_id"), name_of) or "a store")
        case ["POST", "operators"], "add-peer" | "add-learner":
            yield ClusterChange(classes.ADD_REPLICA)
        case ["POST", "operators"], "scatter-region":
            yield ClusterChange(classes.SCATTER, str(body.get("region_id")))
        case ["POST", "operators"], "scatter-regions":
            yield ClusterChange(classes.SCATTER, EVERY_REGION)
        case ["POST", "regions", "scatter"], _:
            regions = found if isinstance(found := body.get("regions_id"), list) and found else [EVERY_REGION]
            yield from (ClusterChange(classes.SCATTER, str(region)) for region in regions)
