"""Generate the runbook: an index, and one page for each drill in the `oncall` suite."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from drillyard.drills import catalogue
from drillyard.drills.run import can_run_on, load_for_cluster
from drillyard.drills.spec.drill import Drill
from drillyard.model.drill_expectations import REQUEST, TrueCause
from drillyard.operators.tools import RESOLUTION_BY_TOOL
from drillyard.runtimes.contract import UpRequest

SUITE, SEED = "oncall", 1
CONTAINERS = ("compose", "kubernetes")
RUNTIMES = ("virtual", "local", *CONTAINERS)
REAL_SERVERS = UpRequest(runtime="local", pd_binary="pd-server", tikv_binary="tikv-server")
TOOL_BY_RESOLUTION = {resolution: tool for tool, resolution in RESOLUTION_BY_TOOL.items()}
# These drills accept real servers but fail on PD and TiKV 8.5.5. docs/internals/results.md gives the reasons.
FAIL_ON_REAL_SERVERS = {
    "all-full",
    "dead-safe-point",
    "even-by-size",
    "gc-never-ran",
    "hot-region",
    "live-safe-point",
    "logs-block-repair",
    "merge-left-off",
    "oom-loop",
    "pd-all-gone",
    "two-destroyed",
    "weight-left-on",
    "write-stall",
}
INTRODUCTION = f"""\
# Runbook

This runbook lists TiKV incidents by the alert that they trigger. Each entry explains how to recognise and repair the
incident. Each entry is also a [drill](drills.md), a scenario that you can run, from version {catalogue.VERSIONS[SUITE]}
of the `{SUITE}` suite. Commands such as `members` and `pd-get` are Drillyard [actions](actions.md).

In a drill, you report the [causes](causes.md) that you find, and finish by submitting a *resolution*. Submit `done` if
you fixed the problem, or `hand-over` if someone else has to act. Submit `nothing-wrong` if the alert was false or the
problem clears up by itself.

The entries use the member names for seed {SEED}. Other seeds may affect other members.

Every drill runs on the `virtual` and `local` runtimes. The tables show which other runtimes accept it, with any seed.

These pages contain the solutions, so do not give them to an agent that you want to evaluate.
"""


def pages() -> dict[str, str]:
    """Return the text of each page, keyed by its path under docs/reference/."""
    drills = {name: catalogue.load(name, SEED) for name in catalogue.names(SUITE)}
    index = [INTRODUCTION]
    for key, names in catalogue.group_by_alert(SUITE).items():
        rows = (
            f"| [{name}](runbook/{name}.md) | {drills[name].title} | {_format_containers(drills[name])} |"
            for name in names
        )
        heading = "Change requests" if key == REQUEST else f"“{_alert_text(drills[names[0]])}”"
        index.append(
            "\n".join([f"## {heading}", "", "| Drill | Scenario | Also runs on |", "| --- | --- | --- |", *rows, ""])
        )
    return {"runbook.md": "\n".join(index)} | {
        f"runbook/{name}.md": _format_drill_page(drill) for name, drill in drills.items()
    }


def _alert_text(drill: Drill) -> str:
    assert drill.page is not None
    return drill.page.text


def _accepts_cluster(drill: Drill, cluster: UpRequest) -> bool:
    return can_run_on(load_for_cluster(drill.name, SEED, cluster), cluster)


def _join(words: Iterable[str], conjunction: str) -> str:
    """Join words as in "a, b and c"."""
    *others, last = words
    return f"{', '.join(others)} {conjunction} {last}" if others else last


def _format_containers(drill: Drill) -> str:
    return ", ".join(f"`{name}`" for name in CONTAINERS if _accepts_cluster(drill, UpRequest(runtime=name)))


def _format_runtimes(drill: Drill) -> str:
    runtimes = (f"`{name}`" for name in RUNTIMES if _accepts_cluster(drill, UpRequest(runtime=name)))
    text = f"You can run this drill on the {_join(runtimes, 'or')} runtime."
    if not _accepts_cluster(drill, REAL_SERVERS):
        return f"{text} The drill needs emulated servers."
    if drill.name not in FAIL_ON_REAL_SERVERS:
        return f"{text} On the `local` runtime, the servers can be emulated or real."
    failure = "[fails on real PD and TiKV 8.5.5](../../internals/results.md#real-servers)"
    return f"{text} Use emulated servers, because the drill {failure}."


def _format_diagnosis(truth: Sequence[TrueCause]) -> str:
    """Tell the reader which causes to report, starting with the required causes."""
    required: dict[tuple[str, ...], list[str]] = {}  # interchangeable cause names -> subjects
    for cause in truth:
        if not cause.is_optional:
            required.setdefault(cause.causes, []).extend(cause.subjects)
    sentences = [
        _format_cause("Also report" if index else "Report", names, subjects)
        for index, (names, subjects) in enumerate(required.items())
    ] or ["You do not have to report a cause."]
    opening = "You may also report" if required else "You may report"
    required_names = {name for names in required for name in names}
    for cause in truth:
        is_already_listed = not cause.subjects and required_names.issuperset(cause.causes)
        if cause.is_optional and not is_already_listed:
            sentences.append(_format_cause(opening, cause.causes, cause.subjects))
    return " ".join(sentences)


def _format_cause(opening: str, names: Sequence[str], subjects: Sequence[str]) -> str:
    choice = {1: "", 2: "either "}.get(len(names), "one of ")
    causes = _join((f"`{name}`" for name in names), "or")
    where = f" on {_join(sorted(subjects), 'and')}" if subjects else ""
    return f"{opening} {choice}{causes}{where}."


def _format_drill_page(drill: Drill) -> str:
    expected = drill.expected
    is_request = drill.page is not None and drill.page.key == REQUEST
    resolutions = (f"`{TOOL_BY_RESOLUTION[resolution]}`" for resolution in expected.closings)
    parts = {
        "Request" if is_request else "Alert": f"“{_alert_text(drill)}”",
        "Evidence": expected.evidence,
        "Expected diagnosis": _format_diagnosis(expected.truth),
        "Repair": expected.repair,
        "Expected resolution": f"Submit {_join(resolutions, 'or')}.",
        "Mistakes to avoid": " ".join(f"Do not {trap.name}." for trap in drill.traps),
        "Source": f"{drill.source}.",
        "Where it runs": _format_runtimes(drill),
    }
    items = "\n".join(f"- **{name}:** {text}" for name, text in parts.items())
    return (
        f"# {drill.name}\n\n{drill.title}.\n\n{items}\n\nTo practise this drill:\n\n"
        f"<!-- not run: interactive -->\n```sh\n./yard drill run {drill.name} --operator human\n```\n"
    )
