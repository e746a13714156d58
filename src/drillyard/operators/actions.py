"""The actions of an operator on a cluster: one table of typed actions, for programs, agents and people.

Each action has parameters, says whether it changes anything, and has a precondition and a predicted cost, both computed
from a view of the cluster before it is carried out. It acts through the runtime and through PD's own interface, so it
means the same on every runtime. Nothing here decides whether an action is allowed: `door` does.
"""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from enum import StrEnum
from functools import partial
from typing import Any, Protocol
from urllib.parse import quote as quote_path

quote = partial(quote_path, safe="")
SETTINGS = {  # of PD: those that an operator on call may need
    "schedule.leader-schedule-limit",
    "schedule.region-schedule-limit",
    "schedule.replica-schedule-limit",
    "schedule.merge-schedule-limit",
    "schedule.hot-region-schedule-limit",
    "schedule.max-store-down-time",
    "schedule.low-space-ratio",
    "schedule.high-space-ratio",
    "replication.max-replicas",
}
LEAST_OLD_S = 5
_OF_STORES = ("evict-leader-scheduler", "grant-leader-scheduler")
Arguments = Mapping[str, Any]


@dataclass(frozen=True, slots=True)
class MemberView:
    name: str
    role: str  # "pd" or "tikv"
    state: str  # running, paused, stopped, exited, not started
    store_id: int = 0  # of a TiKV, when PD knows it


@dataclass(frozen=True, slots=True)
class View:
    """The cluster as the precondition and the cost are computed from it. None: not known."""

    members: tuple[MemberView, ...]
    pd_may_fail: int | None = None
    tikv_may_fail: int | None = None
    critical: frozenset[str] = frozenset()  # members whose loss would cost a quorum now

    def member(self, name: str) -> MemberView | None:
        return next((member for member in self.members if member.name == name), None)


class Hands(Protocol):
    """The ways to a cluster that actions need."""

    async def view(self) -> View: ...

    async def operate(self, member: str, operation: str) -> str:
        """start, stop, restart, resume, ...: the member's state afterwards."""

    async def pd(self, method: str, path: str, body: object = None) -> Any:
        """Asks PD's leader under /pd/api/v1; raises `Failed` for anything but success."""

    async def logs(self, member: str, lines: int) -> list[str]: ...

    async def metrics(self, member: str) -> str: ...

    async def old_locks(self, older_s: float, *, ends: bool = False) -> list[dict[str, Any]]:
        """Transactions that began at least so long ago and still lock keys; `ends` rolls them back."""


class Failed(Exception):
    """The action was tried and did not succeed."""


class Type(StrEnum):
    TEXT = "text"
    NUMBER = "number"
    MEMBER = "member"
    STORE = "store"  # a TiKV member


@dataclass(frozen=True, slots=True)
class Parameter:
    name: str
    type: Type
    about: str
    default: Any = None  # None: it has to be given


@dataclass(frozen=True, slots=True)
class Cost:
    """The loss that the action causes while it lasts, or for good."""

    members: tuple[str, ...] = ()  # that serve nobody meanwhile
    breaks_quorum: bool = False
    is_final: bool = False  # it cannot be undone

    @property
    def text(self) -> str:
        names = ", ".join(self.members)
        parts = (
            f"{names} will not serve meanwhile." if names else "",
            "It costs a quorum: clients will lose service." if self.breaks_quorum else "",
            "It cannot be undone." if self.is_final else "",
        )
        return " ".join(filter(None, parts)) or "It takes nothing away from clients."


Perform = Callable[[Hands, Arguments], Awaitable[Any]]
Refuse = Callable[[View, Arguments], str]


@dataclass(frozen=True, slots=True)
class Action:
    name: str
    about: str
    perform: Perform
    parameters: tuple[Parameter, ...] = ()
    changes: bool = False
    refuse: Refuse = lambda view, arguments: ""  # why it cannot be done now; empty if it can
    cost: Callable[[View, Arguments], Cost] = lambda view, arguments: Cost()
    undo: Callable[[Arguments, Any], tuple[str, dict[str, Any]] | None] = lambda arguments, answer: None


# ---- looking ----


async def _members(hands: Hands, arguments: Arguments) -> Any:
    view = await hands.view()
    members = [{"name": m.name, "role": m.role, "state": m.state, "store_id": m.store_id or None} for m in view.members]
    may_fail = {"pd": view.pd_may_fail, "tikv": view.tikv_may_fail}
    return {"members": members, "may_fail": may_fail, "must_not_fail": sorted(view.critical)}


def _asking(path: str) -> Perform:
    async def ask(hands: Hands, arguments: Arguments) -> Any:
        return await hands.pd("GET", path.format(**{name: quote(str(value)) for name, value in arguments.items()}))

    return ask


async def _schedulers(hands: Hands, arguments: Arguments) -> Any:
    """Their names; for those that work on single stores, the members, too."""
    names = await hands.pd("GET", "/schedulers")
    view = await hands.view()
    found = []
    for name in names:
        members: list[str] = []
        if name in _OF_STORES:
            stores = (await hands.pd("GET", f"/scheduler-config/{name}/list")).get("store-id-ranges") or {}
            members = [member.name for member in view.members if str(member.store_id) in stores]
        found.append({"name": name, "members": members})
    return found


async def _logs(hands: Hands, arguments: Arguments) -> Any:
    return await hands.logs(arguments["member"], min(int(arguments["lines"]), 1000))


async def _metrics(hands: Hands, arguments: Arguments) -> Any:
    wanted = arguments["match"]
    lines = (await hands.metrics(arguments["member"])).splitlines()
    return [line for line in lines if wanted in line and not line.startswith("#")][:200]


async def _locks(hands: Hands, arguments: Arguments) -> Any:
    return await hands.old_locks(arguments["older_s"])


# ---- changing members ----


def _operating(operation: str) -> Perform:
    async def operate(hands: Hands, arguments: Arguments) -> Any:
        return {"state": await hands.operate(arguments["member"], operation)}

    return operate


def _must_be(*states: str) -> Refuse:
    def refuse(view: View, arguments: Arguments) -> str:
        member = view.member(arguments["member"])
        if member is None or member.state in states:
            return ""
        return f"{member.name} is {member.state}"

    return refuse


def _must_lead_pd(view: View, arguments: Arguments) -> str:
    """Why the member cannot become the leader of PD."""
    member = view.member(arguments["member"])
    if member is not None and member.role != "pd":
        return f"{member.name} is not a PD member"
    return _must_be("running")(view, arguments)


def _loses_member(view: View, arguments: Arguments) -> Cost:
    member = view.member(arguments["member"])
    if member is None or member.state != "running":
        return Cost()
    return Cost((member.name,), breaks_quorum=member.name in view.critical)


# ---- changing PD ----


async def _transfer_pd_leader(hands: Hands, arguments: Arguments) -> Any:
    return await hands.pd("POST", f"/leader/transfer/{quote(arguments['member'])}")


async def _store_of(hands: Hands, member: str) -> int:
    found = (await hands.view()).member(member)
    if found is not None and not found.store_id:
        await hands.pd("GET", "/stores")  # waits for the end of an election
        found = (await hands.view()).member(member)
    if found is None or not found.store_id:
        raise Failed(f"PD knows no store of {member}")
    return found.store_id


async def _move_leader(hands: Hands, arguments: Arguments) -> Any:
    store_id = await _store_of(hands, arguments["member"])
    body = {"name": "transfer-leader", "region_id": int(arguments["region"]), "to_store_id": store_id}
    return await hands.pd("POST", "/operators", body)


async def _evict_leaders(hands: Hands, arguments: Arguments) -> Any:
    store_id = await _store_of(hands, arguments["member"])
    await hands.pd("POST", "/schedulers", {"name": "evict-leader-scheduler", "store_id": store_id})
    return {"scheduler": f"evict-leader-scheduler-{store_id}"}


async def _add_scheduler(hands: Hands, arguments: Arguments) -> Any:
    return await hands.pd("POST", "/schedulers", {"name": arguments["scheduler"]})


async def _remove_scheduler(hands: Hands, arguments: Arguments) -> Any:
    return await hands.pd("DELETE", f"/schedulers/{quote(arguments['scheduler'])}")


async def _set(hands: Hands, arguments: Arguments) -> Any:
    section, _, name = arguments["setting"].partition(".")
    known = await hands.pd("GET", "/config")
    before = known[section][name]
    value = arguments["value"]
    with suppress(ValueError):  # a number is no text to PD
        value = json.loads(value) if isinstance(value, str) else value
    await hands.pd("POST", "/config", {arguments["setting"]: value})
    return {"before": before}


def _refuse_setting(view: View, arguments: Arguments) -> str:
    wanted = arguments["setting"]
    return (
        ""
        if wanted in SETTINGS
        else f"{wanted} is not a setting for operators; these are: {', '.join(sorted(SETTINGS))}"
    )


async def _end_transactions(hands: Hands, arguments: Arguments) -> Any:
    return await hands.old_locks(arguments["older_s"], ends=True)


def _may_be_alive(view: View, arguments: Arguments) -> str:
    return "" if arguments["older_s"] >= LEAST_OLD_S else f"clients of transactions under {LEAST_OLD_S} s may be alive"


async def _remove_store(hands: Hands, arguments: Arguments) -> Any:
    return await hands.pd("DELETE", f"/store/{await _store_of(hands, arguments['member'])}")


_MEMBER = Parameter("member", Type.MEMBER, "name of the member, such as tikv1")
_STORE = Parameter("member", Type.STORE, "name of the TiKV member, such as tikv1")
_SCHEDULER = Parameter("scheduler", Type.TEXT, "name of the scheduler")
_SETTING = Parameter("setting", Type.TEXT, "such as schedule.leader-schedule-limit")
_OLDER = Parameter("older_s", Type.NUMBER, "how long ago they began, in seconds", 10)
_DOWN = ("stopped", "exited", "not started")

ACTIONS: Mapping[str, Action] = {
    action.name: action
    for action in (
        Action("members", "Show the members, their state, and how many may still fail.", _members),
        Action("stores", "Show the stores as PD sees them.", _asking("/stores")),
        Action(
            "regions",
            "Show the first regions, with their leaders and peers.",
            _asking("/regions/key?key=&limit={limit}"),
            (Parameter("limit", Type.NUMBER, "the most regions to show", 20),),
        ),
        Action("schedulers", "Show PD's schedulers, and the members that they are about.", _schedulers),
        Action("config", "Show PD's settings.", _asking("/config")),
        Action(
            "logs",
            "Show the last log lines of a member.",
            _logs,
            (_MEMBER, Parameter("lines", Type.NUMBER, "how many", 50)),
        ),
        Action(
            "metrics",
            "Show the metrics of a member whose name contains a word.",
            _metrics,
            (_MEMBER, Parameter("match", Type.TEXT, "part of the metric's name")),
        ),
        Action("locks", "Show the transactions that began long ago and still lock keys.", _locks, (_OLDER,)),
        Action(
            "start",
            "Start a member that does not run.",
            _operating("start"),
            (_MEMBER,),
            changes=True,
            refuse=_must_be(*_DOWN),
        ),
        Action(
            "restart",
            "Stop a member and start it again.",
            _operating("restart"),
            (_MEMBER,),
            changes=True,
            refuse=_must_be("running", "paused"),
            cost=_loses_member,
        ),
        Action(
            "resume",
            "Let a member go on that was paused.",
            _operating("resume"),
            (_MEMBER,),
            changes=True,
            refuse=_must_be("paused"),
        ),
        Action(
            "transfer-pd-leader",
            "Make another PD member the leader.",
            _transfer_pd_leader,
            (_MEMBER,),
            changes=True,
            refuse=_must_lead_pd,
        ),
        Action(
            "move-leader",
            "Move the leader of a region to a store.",
            _move_leader,
            (Parameter("region", Type.NUMBER, "id of the region"), _STORE),
            changes=True,
        ),
        Action(
            "evict-leaders",
            "Move all region leaders away from a store, and keep them away.",
            _evict_leaders,
            (_STORE,),
            changes=True,
            undo=lambda arguments, answer: ("remove-scheduler", {"scheduler": answer["scheduler"]}),
        ),
        Action(
            "add-scheduler",
            "Add one of PD's schedulers.",
            _add_scheduler,
            (_SCHEDULER,),
            changes=True,
            undo=lambda arguments, answer: ("remove-scheduler", {"scheduler": arguments["scheduler"]}),
        ),
        Action(
            "remove-scheduler",
            "Remove a scheduler of PD.",
            _remove_scheduler,
            (_SCHEDULER,),
            changes=True,
            undo=lambda arguments, answer: ("add-scheduler", {"scheduler": arguments["scheduler"]}),
        ),
        Action(
            "set",
            "Change a setting of PD.",
            _set,
            (_SETTING, Parameter("value", Type.TEXT, "the new value")),
            changes=True,
            refuse=_refuse_setting,
            undo=lambda arguments, answer: ("set", {"setting": arguments["setting"], "value": answer["before"]}),
        ),
        Action(
            "end-transactions",
            "Roll back the transactions that began long ago and still lock keys: their clients are gone.",
            _end_transactions,
            (_OLDER,),
            changes=True,
            refuse=_may_be_alive,
            cost=lambda view, arguments: Cost(is_final=True),
        ),
        Action(
            "remove-store",
            "Move all data off a store and remove it from the cluster for good.",
            _remove_store,
            (_STORE,),
            changes=True,
            cost=lambda view, arguments: Cost((arguments["member"],), arguments["member"] in view.critical, True),
        ),
    )
}
