"""Generate the runbook: an index, and one page for each drill in the `oncall` suite."""

from __future__ import annotations

from drillyard.drills import catalogue
from drillyard.drills.reports.text_report import format_true_causes
from drillyard.drills.run import build_cluster_request
from drillyard.drills.spec.drill import Drill
from drillyard.drills.spec.format_2 import REQUEST
from drillyard.errors import Misuse
from drillyard.runtimes.contract import UpRequest

SUITE, SEED = "oncall", 1
CLUSTERS = {
    "virtual": UpRequest(runtime="virtual"),
    "local": UpRequest(runtime="local"),
    "local with real servers": UpRequest(runtime="local", pd_binary="pd-server", tikv_binary="tikv-server"),
    "compose": UpRequest(runtime="compose"),
}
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

The entries use the member names for seed {SEED}. Other seeds may affect other members.

These pages contain the solutions, so do not give them to an agent that you want to evaluate.
"""


def pages() -> dict[str, str]:
    """Return the text of each page, keyed by its path under docs/reference/."""
    drills = {name: catalogue.load(name, SEED) for name in catalogue.names(SUITE)}
    index = [INTRODUCTION]
    for key, names in catalogue.group_by_alert(SUITE).items():
        rows = (f"| [{name}](runbook/{name}.md) | {drills[name].title} |" for name in names)
        heading = "Change requests" if key == REQUEST else f"“{_alert_text(drills[names[0]])}”"
        index.append("\n".join([f"## {heading}", "", "| Drill | Scenario |", "| --- | --- |", *rows, ""]))
    return {"runbook.md": "\n".join(index)} | {
        f"runbook/{name}.md": _format_drill_page(drill) for name, drill in drills.items()
    }


def _alert_text(drill: Drill) -> str:
    assert drill.page is not None
    return drill.page.text


def _accepts_cluster(drill: Drill, cluster: UpRequest) -> bool:
    try:
        build_cluster_request(drill, cluster)
    except Misuse:
        return False
    return True


def _format_runtimes(drill: Drill) -> str:
    accepted = ", ".join(name for name, cluster in CLUSTERS.items() if _accepts_cluster(drill, cluster))
    if drill.name not in FAIL_ON_REAL_SERVERS:
        return f"{accepted}."
    failure = "[fails on real PD and TiKV 8.5.5](../../internals/results.md#real-servers)"
    return f"{accepted}. Use emulated members, because this drill {failure}."


def _format_drill_page(drill: Drill) -> str:
    expected = drill.expected
    is_request = drill.page is not None and drill.page.key == REQUEST
    parts = {
        "Request" if is_request else "Alert": f"“{_alert_text(drill)}”",
        "Evidence": expected.evidence,
        "Expected diagnosis": f"{format_true_causes(expected.truth)}.",
        "Repair": expected.repair,
        "Expected resolution": f"{' or '.join(f'`{closing}`' for closing in expected.closings)}.",
        "Wrong responses": f"{'; '.join(trap.name for trap in drill.traps)}.",
        "Source": f"{drill.source}.",
        "Accepted runtimes": _format_runtimes(drill),
    }
    items = "\n".join(f"- **{name}:** {text}" for name, text in parts.items())
    return (
        f"# {drill.name}\n\n{drill.title}.\n\n{items}\n\nTo practise this drill:\n\n"
        f"<!-- not run: interactive -->\n```sh\n./yard drill run {drill.name} --operator human\n```\n"
    )
