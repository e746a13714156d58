"""docs/reference/python-api.md: the Python API: signatures and docstrings of what `drillyard` offers, and of the
records it returns.

Rules: docstrings are the truth, and nothing is told here that they do not tell. Every class of ours that a public
call takes, returns or raises is on the page.
"""

from __future__ import annotations

import dataclasses
import enum
import inspect
import re
import typing
from collections.abc import Iterator
from typing import Any

from drillyard import api, errors
from drillyard.actions.executor import ActionExecutor
from drillyard.actions.requests import Policy
from drillyard.conformance.results import ConformanceReport
from drillyard.drills.replay import Replay
from drillyard.drills.run import GradedTrial
from drillyard.faults.fault import InjectedFault
from drillyard.health.causes.cause import Cause
from drillyard.health.incidents import IncidentEvent
from drillyard.load import Line, LoadPlan, LoadResult, RunningLoad
from drillyard.model.tape import EVENTS, TapeEvent
from drillyard.model.topology import TopologyError
from drillyard.operations.measure_outage import OutageReport
from drillyard.operators.registry import Operate, Operator, OperatorOptions
from drillyard.operators.session import OperatorSession
from drillyard.watch.watcher import Health

INTRODUCTION = """\
# Python API

Programs use `drillyard.cluster` and `drillyard.cluster_sync`; both give a handle on one deployment, which is
made and proven before the block begins and gone with its data after it. Every name on this page can be imported from
`drillyard`, which loads nothing else until a name is used.

```python
import asyncio

import drillyard


async def main() -> None:
    async with drillyard.cluster() as cluster:
        await cluster.kill("tikv0")
        report = await cluster.verify()
        assert not report.is_ready
        assert report.trouble is not None and report.trouble.cause is not None
        print(report.trouble.cause.name)  # prints: stopped


asyncio.run(main())
```

Names end in their unit: `timeout_s`, `open_after_s` are seconds, and a point in time (`at`) is seconds since the epoch.
All records are frozen dataclasses. Addresses are `host:port`.

Two families of error: misuse and refusals are raised, with the problem and the fix in the message
(`RuntimeRefusal`, `TopologyError`); what happens to the cluster is in the report, and only `cluster` and
`cluster_sync`, which promise one that is ready, raise `NotReady` with it.
"""
ENTRANCE = ("cluster", "cluster_sync")
HANDLES = ("Cluster", "SyncCluster", "Yard", "ClusterOptions")
_FOLDERS = (
    "actions",
    "drills",
    "api",
    "conformance",
    "faults",
    "operations",
    "health",
    "load",
    "model.tape",
    "operators",
    "watch",
)
RECORD_MODULES = tuple(f"drillyard.{name}." for name in _FOLDERS)
# The API knows these by name until it is asked.
_LATE = (
    ConformanceReport,
    ActionExecutor,
    GradedTrial,
    Replay,
    Health,
    IncidentEvent,
    InjectedFault,
    LoadResult,
    LoadPlan,
    OutageReport,
    Policy,
    RunningLoad,
    TapeEvent,
    Operator,
    OperatorOptions,
    OperatorSession,
)
LATE = {one.__name__: one for one in _LATE} | {"Line": Line, "Operate": Operate}
NOT_SHOWN = {"Scope", "UpRequest", "request", "wrong", "mend", "door", "ring", "hands"}  # inner parts, and old names


def public() -> dict[str, Any]:
    """Everything that the page shows, by its name."""
    listed = {name: getattr(api, name) for name in api.__all__}
    return listed | {one.__name__: one for one in (*_records(listed), *_errors())}


def text() -> str:
    listed = {name: getattr(api, name) for name in api.__all__}
    records = [one for one in _records(listed) if one.__name__ not in HANDLES and not issubclass(one, Exception)]
    parts = [INTRODUCTION, "## Clusters as contexts\n", *(_function(listed[name]) for name in ENTRANCE)]
    parts += ["## Handles\n", *(_class(listed[name]) for name in HANDLES)]
    parts += ["## Records\n", *(_class(one) for one in sorted(records, key=lambda one: one.__name__))]
    parts += ["## Errors\n", *(_class(one) for one in _errors())]
    return "\n".join(parts)


def _errors() -> Iterator[type]:
    yield api.NotReady
    yield TopologyError
    for one in vars(errors).values():
        if inspect.isclass(one) and issubclass(one, errors.DrillyardError):
            yield one


def _records(listed: dict[str, Any]) -> list[type]:
    """The public classes and every record that they lead to."""
    found: dict[type, None] = {}
    waiting = [one for one in listed.values() if inspect.isclass(one)] + [OperatorSession, *EVENTS.values()]
    while waiting:
        one = waiting.pop()
        if one in found or one.__name__ in NOT_SHOWN:
            continue
        found[one] = None
        for hinted in _hints(one):
            waiting += [inner for inner in _classes_in(hinted) if f"{inner.__module__}.".startswith(RECORD_MODULES)]
    return [*found, *([Cause] if Cause not in found else [])]


def _hints(one: type) -> Iterator[Any]:
    if dataclasses.is_dataclass(one):
        yield from _resolved(one).values()
    for _, member in members(one):
        called = member.fget if isinstance(member, property) else member
        if not hasattr(called, "__signature__"):  # a method of an action takes plain values
            yield from _resolved(called).values()


def _resolved(one: Any) -> dict[str, Any]:
    module = inspect.getmodule(one)
    return typing.get_type_hints(one, vars(typing) | LATE | (vars(module) if module else {}))


def _classes_in(hint: Any) -> Iterator[type]:
    if inspect.isclass(hint) and not typing.get_args(hint):
        yield hint
    for inner in typing.get_args(hint):
        yield from _classes_in(inner)


def members(one: type) -> list[tuple[str, Any]]:
    """Its public methods and properties, in the order in which they are written; those of actions last."""
    of_actions = [base for base in one.__bases__ if base.__module__.endswith("action_methods")]
    return [
        (name, member)
        for owner in (one, *of_actions)
        for name, member in vars(owner).items()
        if not name.startswith("_")
        and name not in NOT_SHOWN
        and (inspect.isfunction(member) or isinstance(member, property))
    ]


def _function(function: Any) -> str:
    return f"### {function.__name__}\n\n```text\n{_signature(function, 100)}\n```\n\n{_doc(function)}\n"


def _class(one: type) -> str:
    bases = [f"A kind of `{base.__name__}`." for base in one.__bases__ if issubclass(base, Exception)]
    parts = [f"### {one.__name__}", " ".join([*bases, _doc(one)]).strip()]
    items: list[str] = []
    if issubclass(one, enum.Enum):
        items += [f"- `{member.name}`: `{member.value!r}`" for member in one]
    elif dataclasses.is_dataclass(one):
        items += _fields(one)
    for name, member in members(one):
        if isinstance(member, property):
            assert member.fget is not None
            told = f"{name}: {_plain(inspect.signature(member.fget).return_annotation)}"
        else:
            told = _signature(member)
        items.append(
            _item(
                told, "" if one is api.SyncCluster and hasattr(api.Cluster, name) and name != "load" else _doc(member)
            )
        )
    return "\n\n".join(part for part in (*parts, "\n".join(items)) if part) + "\n"


def _fields(one: type) -> list[str]:
    """A line for each field: its name, type, default and, from the comment behind it, what it is."""
    comments = dict(re.findall(r"^    (\w+): [^#\n]*  # (.*)$", inspect.getsource(one), re.MULTILINE))
    lines = []
    for field in (field for field in dataclasses.fields(one) if not field.name.startswith("_")):
        default = "" if field.default is dataclasses.MISSING else f" = {_value(field.default)}"
        lines.append(_item(f"{field.name}: {_plain(field.type)}{default}", comments.get(field.name, "")))
    return lines


def _item(told: str, about: str) -> str:
    return f"- `{told}`: {about}" if about else f"- `{told}`"


def _value(default: object) -> str:
    if inspect.isfunction(default):
        return "..."
    return f"{type(default).__name__}.{default.name}" if isinstance(default, enum.Enum) else repr(default)


def _signature(function: Any, width: int | None = None) -> str:
    """As it is written, without the self; on several lines where one would be wider than that."""
    signature = inspect.signature(function)
    words: list[str] = []
    for one in signature.parameters.values():
        if one.name == "self":
            continue
        if one.kind is one.KEYWORD_ONLY and "*" not in words:
            words.append("*")
        stars = "**" if one.kind is one.VAR_KEYWORD else ""
        default = "" if one.default is one.empty else f" = {_value(one.default)}"
        words.append(f"{stars}{one.name}: {_plain(one.annotation)}{default}")
    name = f"{'async ' if inspect.iscoroutinefunction(function) else ''}{function.__name__}"
    returned = _plain(signature.return_annotation)
    line = f"{name}({', '.join(words)}) -> {returned}"
    if width is None or len(line) <= width:
        return line
    return f"{name}(\n{''.join(f'    {word},{chr(10)}' for word in words)}) -> {returned}"


def _plain(annotation: object) -> str:
    """An annotation without the quotes that postponed ones have."""
    return str(annotation).replace("'", "").replace("typing.", "")


def _doc(one: Any) -> str:
    """Its own docstring, on one line: dataclasses without one get their signature, others their base's."""
    doc = vars(one).get("__doc__") if inspect.isclass(one) else one.__doc__
    if not doc or (inspect.isclass(one) and doc.startswith(f"{one.__name__}(")):
        return ""
    return " ".join(doc.split())
