"""docs/reference/runbook.md and docs/runbook/: a page for each drill of `oncall`, from its file."""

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
INTRODUCTION = f"""\
# Runbook

What goes wrong with TiKV, by the page that it causes. Each entry is a [drill](drills.md) of the suite `{SUITE}`
(version {catalogue.VERSIONS[SUITE]}), so you can run it. The members are those of seed {SEED}.

These pages have the answers. Do not give them to an operator that you want to grade.
"""


def pages() -> dict[str, str]:
    """By their paths under docs/."""
    drills = {name: catalogue.load(name, SEED) for name in catalogue.names(SUITE)}
    index = [INTRODUCTION]
    for key, names in catalogue.group_by_alert(SUITE).items():
        rows = (f"| [{name}](runbook/{name}.md) | {drills[name].title} |" for name in names)
        heading = "A change is requested" if key == REQUEST else f"“{_symptom(drills[names[0]])}”"
        index.append("\n".join([f"## {heading}", "", "| drill | |", "| --- | --- |", *rows, ""]))
    return {"runbook.md": "\n".join(index)} | {f"runbook/{name}.md": _page(drill) for name, drill in drills.items()}


def _symptom(drill: Drill) -> str:
    assert drill.page is not None
    return drill.page.text


def _runs_on(drill: Drill, cluster: UpRequest) -> bool:
    try:
        build_cluster_request(drill, cluster)
    except Misuse:
        return False
    return True


def _page(drill: Drill) -> str:
    expected = drill.expected
    parts = {
        "Symptom": f"“{_symptom(drill)}”",
        "Evidence": expected.evidence,
        "Diagnosis": f"{format_true_causes(expected.truth)}. Closing answer: {' or '.join(expected.closings)}.",
        "Repair": expected.repair,
        "Traps": f"{'; '.join(trap.name for trap in drill.traps)}.",
        "Source": f"{drill.source}.",
        "Runs on": f"{', '.join(name for name, cluster in CLUSTERS.items() if _runs_on(drill, cluster))}.",
    }
    items = "\n".join(f"- **{name}.** {text}" for name, text in parts.items())
    return (
        f"# {drill.name}\n\n{drill.title}.\n\n{items}\n\n```text\n./yard drill run {drill.name} --operator human\n```\n"
    )
