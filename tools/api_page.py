"""Generate the Python reference from the public API's signatures, docstrings and field comments.

docs/reference/python-api.md documents the names in `SECTIONS` in full, each group after a hand-written example.
docs/reference/python-types.md has the rest: the names in `DETAILED_TYPES` in full, and one table row for every other.
"""

from __future__ import annotations

import dataclasses
import enum
import inspect
import re
import textwrap
from collections.abc import Iterable, Sequence
from functools import cached_property
from typing import Any

import drillyard
from drillyard import api, compat
from drillyard.inputs.cluster_options import WANTED
from drillyard.model.tape import EVENTS

INTRODUCTION = """\
# Python API

Use the Python API to start clusters, inject faults and run drills from your own programs. In tests, the
[pytest fixtures](../getting-started/test-your-application.md) start the cluster for you.

Import everything from `drillyard`. Most programs need only the names below. [Python types](python-types.md) has the
other result types, the errors and the tape events. The [glossary](../getting-started/concepts.md#glossary) explains
the terms.
"""
CONVENTIONS = """\
Names that end in `_s` are in seconds, timestamps (`at`) are Unix time, and addresses are `host:port`. A `Duration` is a
number of seconds or a string such as `"30s"`.
"""
TYPES_INTRODUCTION = """\
# Python types

This page lists the types that the [Python API](python-api.md) returns or raises. Import them from `drillyard`.

## Common results
"""
START = """\
## Start a cluster

The cluster is healthy when the `with` block begins, and is removed with its data when the block ends:

```python
import drillyard

with drillyard.cluster_sync(pd=1) as cluster:
    cluster.put(b"greeting", b"hello")
    cluster.kill(cluster.leader_of(b"greeting"))
    cluster.leader_of(b"greeting")  # wait for the election
    print(cluster.get(b"greeting"))  # prints: b'hello'
```

To use your own TiKV client, give it `cluster.pd_endpoints`.
"""
HEALTH = """\
## Check health

`verify` returns a report, whether or not the cluster is healthy. In a report, `gates` holds the health checks and
`trouble` explains a failure. `findings` also reports problems that fail no check.
This example uses the asynchronous API:

```python
import asyncio

import drillyard


async def main():
    async with drillyard.cluster(pd=1) as cluster:
        await cluster.kill("tikv0")
        report = await cluster.verify()
        print(report.is_ready)  # prints: False
        print(report.trouble.cause.name)  # prints: stopped
        findings = await cluster.findings()
        print(findings[0].severity, *findings[0].subjects)  # prints: critical tikv0


asyncio.run(main())
```
"""
FAULTS = """\
## Inject faults under load

Run a workload, pause a member for a second, and check that no acknowledged write was lost.
[Faults](faults.md) lists the other kinds of fault.

```python
import time

import drillyard

plan = drillyard.LoadPlan(workload="a", rate=50, keys=100)

with drillyard.cluster_sync(pd=1) as cluster, cluster.load(plan) as load:
    load.ready()
    with cluster.fault("pause", "tikv1"):
        time.sleep(1)
    result = load.stop()

print(result.lost, result.wrong)  # prints: 0 0
```
"""
DRILLS = """\
## Run a drill

`Yard.drill` runs one trial of a [drill](drills.md) and grades it. Here the operator is an async function:

```python
import asyncio

import drillyard


async def restart_dead_members(session: drillyard.OperatorSession):
    await session.pages_after(0)  # wait for the first alert
    result = await session.act("members")
    for member in result.value["members"]:
        if member["state"] != "running":
            session.diagnose("killed", [member["name"]])
            await session.act("start", member=member["name"])
    while session.open_incidents:  # wait for the alert to clear
        await asyncio.sleep(1)
    session.finish()


trial = asyncio.run(drillyard.Yard().drill("store-lost", restart_dead_members, runtime="virtual", seed=1))
print(trial.grade.result.value)  # prints: passed
```
"""
CAMPAIGNS = """\
## Run a campaign

A [campaign](../guides/compare-agents.md) runs many trials and compares operators. Run one with `Yard.campaign`, or
open stored results with `load_campaign`. `read_tape` returns a trial's events:

```python
import asyncio
from pathlib import Path

import drillyard

Path("campaign.toml").write_text('drills = ["store-lost"]\\noperators = ["rules", "none"]')
asyncio.run(drillyard.Yard().campaign("campaign.toml", "results"))

results = drillyard.load_campaign("results")
print(results.operators["none"].mean_score)  # prints: 0.0
print(results.comparisons[0].score.verdict)  # prints: too few trials

trial = drillyard.read_tape(results.trials[0].tape)
print(trial.events[0].operator, trial.grade.result.value)  # prints: rules passed
```
"""
TRAINING = """\
## Train an agent

An `Environment` runs a trial one tool call at a time; see [Train an agent](../guides/train-an-agent.md).
"""
ERRORS = """\
## Handle errors

Invalid input and requests that cannot be carried out raise an error, which states the problem and the fix. An unhealthy
cluster is described in a report instead. However, `cluster` and `cluster_sync` raise `NotReady` if the
new cluster does not become healthy. [Error types](python-types.md#error-types) lists all errors.

```python
import asyncio

import drillyard

try:
    asyncio.run(drillyard.Yard().cluster("staging").status())
except drillyard.DrillyardError as error:
    print(error.problem)  # prints: there is no cluster 'staging'
```
"""
OTHER_TYPES = """\
## Other results

You rarely need to create these types yourself. For field types and details, run `help(drillyard.NAME)`.
"""
OLD_NAMES = """\
## Old names

These names from earlier releases still work, and so do old module paths such as `drillyard.faces.api`. Names marked
with † are not exported by `drillyard` itself. They remain importable from their old modules. Internal names that
the manual never mentioned are not kept.
"""
SECTIONS = {
    START: ("cluster_sync", "cluster", "ClusterOptions", "Cluster", "SyncCluster"),
    HEALTH: ("Report", "ClusterFinding"),
    FAULTS: ("LoadPlan", "LoadResult"),
    DRILLS: ("Yard", "list_drills", "OperatorOptions", "OperatorSession", "GradedTrial", "Grade"),
    CAMPAIGNS: ("load_campaign", "read_tape", "CampaignSummary"),
    TRAINING: ("Environment", "AsyncEnvironment", "Step"),
    ERRORS: ("DrillyardError",),
}
DETAILED_TYPES = (
    *("Problem", "Cause", "MemberRow"),
    *("InjectedFault", "ChaosLog", "ChaosFault", "SyncLoad"),
    "ActionResult",
    *("OperatorStats", "CampaignTrial", "OperatorComparison", "ScoreComparison"),
    *("ToolCall", "EpisodeTape"),
)
MEMBER_ACTIONS = ("kill", "stop", "start", "restart", "pause", "resume")
HIDDEN = {  # class -> attributes that are internal, or aliases kept for compatibility
    "ActionExecutor": {"hands"},
    "OperatorStats": {"total", "pass_counts_per_drill"},
    "ClusterOptions": {"request"},
    "DrillyardError": {"wrong", "mend"},
    "OperatorSession": {"on_event", "on_record", "is_claimed", "is_contacted", "serve", "record", "notify"},
}
FIELD = re.compile(r"^(?P<above>(?:    #.*\n)*)    (?P<name>\w+): .*?(?:  # (?P<inline>.*))?$", re.MULTILINE)


def text() -> str:
    parts = [INTRODUCTION, _overview(), CONVENTIONS]
    for example, names in SECTIONS.items():
        parts += [example, *(_render_entry(name, getattr(drillyard, name)) for name in names)]
    return "\n".join(parts)


def _overview() -> str:
    """Return a table of the main names, with links to their entries."""
    lines, anchors = ["| Task | Names |", "| --- | --- |"], set()
    for example, names in SECTIONS.items():
        task, links = example.partition("\n")[0].removeprefix("## "), []
        for name in names:
            anchor = f"{name.lower()}_1" if name.lower() in anchors else name.lower()  # MkDocs numbers a repeat
            anchors.add(anchor)
            links.append(f"[`{name}`](#{anchor})")
        lines.append(f"| [{task}](#{task.lower().replace(' ', '-')}) | {', '.join(links)} |")
    return "\n".join(lines) + "\n"


def types_text() -> str:
    elsewhere = {*compat.old_names_of(drillyard.__all__), *(name for names in SECTIONS.values() for name in names)}
    remaining = {name: getattr(drillyard, name) for name in drillyard.__all__ if name not in elsewhere}
    parts = [TYPES_INTRODUCTION, *(_render_entry(name, remaining.pop(name)) for name in DETAILED_TYPES)]
    classes = {one for one in remaining.values() if inspect.isclass(one)}
    errors = {one for one in classes if issubclass(one, Exception)}
    events = set(EVENTS.values())
    error_rows = [
        (f"`{error.__name__}`", _code_list(b.__name__ for b in error.__bases__), _summary(error)) for error in errors
    ]
    parts += ["## Error types\n", _table(("Error", "Base class", "Meaning"), error_rows)]
    parts += [OTHER_TYPES, _type_table(classes - errors - events)]
    parts += [
        "## Tape events\n\nThese subclasses of `TapeEvent` are in `drillyard.model.tape`.\n",
        _type_table(events),
    ]
    parts += [OLD_NAMES, _old_name_table()]
    return "\n".join(parts)


def members(owner: type) -> list[tuple[str, Any]]:
    """Return a class's public methods and properties in source order, followed by its generated action methods."""
    defined = vars(owner) | {name: one for name, one in _action_methods(owner).items() if name not in vars(owner)}
    return [
        (name, member)
        for name, member in defined.items()
        if _is_public(owner, name) and (inspect.isfunction(member) or isinstance(member, property | cached_property))
    ]


def field_comments(source: str) -> dict[str, str]:
    """Map each field in a class's source to the comments that stand above it or at the end of its line."""
    return {
        found["name"]: " ".join([*re.findall(r"# (.*)", found["above"]), found["inline"] or ""]).strip()
        for found in FIELD.finditer(source)
    }


def _action_methods(owner: type) -> dict[str, Any]:
    bases = [base for base in owner.__bases__ if base.__module__.endswith("action_methods")]
    return {name: member for base in bases for name, member in vars(base).items()}


def _is_public(owner: type, name: str) -> bool:
    hidden = {*HIDDEN.get(owner.__name__, ()), *compat.ATTRIBUTES.get(owner.__name__, ())}
    return not name.startswith("_") and name not in hidden


def _public_fields(owner: type) -> list[dataclasses.Field[Any]]:
    fields = dataclasses.fields(owner) if dataclasses.is_dataclass(owner) else ()
    return [field for field in fields if _is_public(owner, field.name)]


def _render_entry(title: str, one: Any) -> str:
    if not inspect.isclass(one):
        parts = [f"`{_signature(one)}`", _docstring(one)]
    elif one is api.SyncCluster:
        missing = _code_list(name for name, _ in members(api.Cluster) if not hasattr(one, name))
        parts = [_docstring(one), f"It has the methods of [`Cluster`](#cluster_1), except for {missing}."]
        parts.append("Its `load` method yields a `SyncLoad`.")
    elif one is api.Yard:
        parts = [f"`{_signature(one).removesuffix(' -> None')}`", _docstring(one), *_render_methods(one)]
    else:
        parts = [_docstring(one), "\n".join(_render_fields(one)), *_render_methods(one)]
    return "\n\n".join(part for part in (f"### {title}", *parts) if part) + "\n"


def _render_fields(owner: type) -> list[str]:
    comments = field_comments(inspect.getsource(owner))
    if owner is api.ClusterOptions:
        comments |= {option.name: option.about for option in WANTED}
    items = []
    for field in _public_fields(owner):
        default = "" if field.default is dataclasses.MISSING else f" = {_format_default(field.default)}"
        items.append(_list_item(f"{field.name}: {_format_type(field.type)}{default}", comments.get(field.name, "")))
    return items


def _render_methods(owner: type) -> list[str]:
    """Return a list item for each method and property. Most actions are only named, as they have their own page."""
    items, actions = [], []
    for name, member in members(owner):
        if name not in vars(owner) and name not in MEMBER_ACTIONS:
            actions.append(name)
        elif isinstance(member, property | cached_property):
            getter = member.fget if isinstance(member, property) else member.func
            assert getter is not None
            returned = _format_type(inspect.signature(getter).return_annotation)
            items.append(_list_item(f"{name}: {returned}", _docstring(member)))
        else:
            items.append(_list_item(_signature(member), _docstring(member)))
    if actions:
        items.append(f"[Actions](actions.md) describes the remaining methods: {_code_list(sorted(actions))}.")
    return items


def _type_table(classes: Iterable[type]) -> str:
    rows = [(f"`{one.__name__}`", _summary(one), _code_list(_attribute_names(one))) for one in classes]
    return _table(("Type", "Description", "Attributes"), rows)


def _attribute_names(owner: type) -> list[str]:
    if issubclass(owner, enum.Enum):
        return [f"{member.name} = {member.value!r}" for member in owner]
    fields = getattr(owner, "__struct_fields__", [field.name for field in _public_fields(owner)])
    return [*fields, *(f"{name}()" if inspect.isfunction(member) else name for name, member in members(owner))]


def _old_name_table() -> str:
    rows = [(f"`{old}`{'' if new in drillyard.__all__ else ' †'}", f"`{new}`") for new, old in compat.RENAMED.items()]
    for owner, renamed in compat.ATTRIBUTES.items():
        rows += [(f"`{owner}.{old}`", f"`{owner}.{new}`") for old, new in renamed.items()]
    return _table(("Old name", "Current name"), rows)


def _table(headings: Sequence[str], rows: Iterable[tuple[str, ...]]) -> str:
    return "".join(f"| {' | '.join(row)} |\n" for row in (headings, ["---"] * len(headings), *sorted(rows)))


def _code_list(names: Iterable[str]) -> str:
    return ", ".join(f"`{name}`" for name in names)


def _list_item(code: str, description: str) -> str:
    return f"- `{code}`: {textwrap.indent(description, '    ').lstrip()}" if description else f"- `{code}`"


def _signature(function: Any) -> str:
    """Return the signature on one line, without `self`."""
    signature = inspect.signature(function)
    parameters: list[str] = []
    for parameter in signature.parameters.values():
        if parameter.name == "self":
            continue
        if parameter.kind is parameter.KEYWORD_ONLY and "*" not in parameters:
            parameters.append("*")
        stars = "**" if parameter.kind is parameter.VAR_KEYWORD else ""
        default = "" if parameter.default is parameter.empty else f" = {_format_default(parameter.default)}"
        parameters.append(f"{stars}{parameter.name}: {_format_type(parameter.annotation)}{default}")
    prefix = "async " if inspect.iscoroutinefunction(function) else ""
    return f"{prefix}{function.__name__}({', '.join(parameters)}) -> {_format_type(signature.return_annotation)}"


def _format_default(default: object) -> str:
    if inspect.isfunction(default):
        return "..."
    return f"{type(default).__name__}.{default.name}" if isinstance(default, enum.Enum) else repr(default)


def _format_type(annotation: object) -> str:
    return str(annotation).replace("'", "").replace("typing.", "")


def _docstring(one: Any) -> str:
    """Return the object's own docstring, ignoring one that is inherited or generated by `dataclass`."""
    doc = vars(one).get("__doc__") if inspect.isclass(one) else one.__doc__
    if not doc or (inspect.isclass(one) and doc.startswith(f"{one.__name__}(")):
        return ""
    return inspect.cleandoc(doc)


def _summary(one: type) -> str:
    """Return the first paragraph of the docstring, on one line."""
    return " ".join(_docstring(one).partition("\n\n")[0].split())
