"""Generate the runbook's index, and the sections at the end of each page that describe its drill."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from drillyard.drills import catalogue
from drillyard.drills.spec.drill import Drill
from drillyard.model.drill_expectations import REQUEST, RESOLUTION_BY_TOOL, TrueCause
from drillyard.runtimes.contract import UpRequest
from tools.real_servers import plan
from tools.real_servers.page import format_outcome, format_table, format_versions
from tools.real_servers.records import SEED, SUITE, Play, Record, read_current

CONTAINERS = ("compose", "kubernetes")
RUNTIMES = ("virtual", "local", *CONTAINERS)
TOOL_BY_RESOLUTION = {resolution: tool for tool, resolution in RESOLUTION_BY_TOOL.items()}
SHOWN_PLAYS = {Play.SOLUTION: "Solution", Play.TRAP: "First mistake", Play.RUNBOOK: "This page's commands"}


def endings() -> dict[str, str]:
    """Return the generated end of each page, keyed by the page's path under docs/."""
    drills = {name: catalogue.load(name, SEED) for name in catalogue.names(SUITE)}
    index, records = [], read_current()
    for key, names in catalogue.group_by_alert(SUITE).items():
        rows = (
            f"| [{name}](runbook/{name}.md) | {drills[name].title} | {_format_containers(drills[name])} |"
            for name in names
        )
        heading = "Change requests" if key == REQUEST else f"“{_alert_text(drills[names[0]])}”"
        index.append(
            "\n".join(
                [f"## {heading}", "", "| Drill | Scenario | Also accepted by |", "| --- | --- | --- |", *rows, ""]
            )
        )
    return {"reference/runbook.md": "\n".join(index)} | {
        f"reference/runbook/{name}.md": _format_practice(drill) + _format_runs(drill, records)
        for name, drill in drills.items()
    }


def _alert_text(drill: Drill) -> str:
    assert drill.page is not None
    return drill.page.text


def _join(words: Iterable[str], conjunction: str) -> str:
    """Join words as in "a, b and c"."""
    *others, last = words
    return f"{', '.join(others)} {conjunction} {last}" if others else last


def _format_containers(drill: Drill) -> str:
    return ", ".join(f"`{name}`" for name in CONTAINERS if plan.accepts(drill.name, UpRequest(runtime=name)))


def _format_runs(drill: Drill, records: Sequence[Record]) -> str:
    runtimes = (f"`{name}`" for name in RUNTIMES if plan.accepts(drill.name, UpRequest(runtime=name)))
    text = f"The {_join(runtimes, 'and')} runtimes accept this drill."
    if refusal := plan.explain_refusal(drill.name, plan.REAL_SERVERS):
        text += f" {refusal[0].upper()}{refusal[1:]}."
    own = {(one.runtime, one.servers, one.play): one for one in records if one.drill == drill.name}
    rows = (
        [f"`{runtime}`", servers, *(format_outcome(own.get((runtime, servers, play))) for play in SHOWN_PLAYS)]
        for runtime, servers in sorted({key[:2] for key in own}, reverse=True)
    )
    table = format_table(["Runtime", "Servers", *SHOWN_PLAYS.values()], rows)
    versions = f", on {format_versions(own.values())}" if own else ""
    text += f" These are its [recorded trials](../../internals/real-servers.md){versions}:"
    return f"\n## Where it was run\n\n{text}\n\n{table}\n"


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


def _format_practice(drill: Drill) -> str:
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
        "Based on": f"{drill.source}.",
    }
    items = "\n".join(f"- **{name}:** {text}" for name, text in parts.items())
    return (
        f"## Practise\n\nThe drill `{drill.name}` stages this scenario. With seed {SEED}:\n\n{items}\n\n"
        f"<!-- not run: interactive -->\n```sh\n./yard drill run {drill.name} --operator human --seed {SEED}\n```\n"
    )
