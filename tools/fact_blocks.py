"""Fill in the suite versions, counts and drill results that hand-written pages quote, so that they cannot go stale.

This module replaces only the text between `<!-- generated: BLOCK -->` and `<!-- end -->`, where BLOCK is one of:

    suites                  the table of suites, with their versions and sizes
    versions SUITE=N ...    the suite versions of a hand-written result, and whether they are still the current ones
    episodes                the scores on episodes and shifts
    diagnosis               the totals of the table in docs/internals/diagnosis-accuracy.md
    real-servers            the summary of the comparison with real servers
    real-drills, doctor     the README's sentences on that comparison, and on the accuracy of the findings
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from pathlib import Path

from drillyard.drills import catalogue
from tools.real_servers.page import Comparison, format_table
from tools.shifts import page as shifts_page

ACCURACY_PAGE = Path(__file__).resolve().parents[1] / "docs" / "internals" / "diagnosis-accuracy.md"
BLOCK = re.compile(r"(<!-- generated: (?P<what>[^\n]*?) -->\n).*?(<!-- end -->)", re.DOTALL)
OUTCOMES = ("cause", "symptom", "nothing", "wrong")
SUITE_CONTENTS = {
    "basics": "{count} drills with one obvious fault each. Alerts usually identify the affected member, and a "
    "[resolution](#diagnosis) is optional.",
    "oncall": "{count} drills based on known TiKV problems. The [runbook](runbook.md) covers every drill.",
    "oncall-hard": "Combinations of two `oncall` drills, chosen by the seed. Use `--trials` to get several of them.",
    "episodes": "Short [generated trials](../guides/episodes.md) for training, at {count} levels.",
    "shifts": "Long [generated trials](../guides/shifts.md) with overlapping events, at {count} levels.",
}


def build_blocks(comparison: Comparison) -> dict[str, str]:
    """Return the content of each block that takes no arguments."""
    own, attached = _read_diagnosis_totals()
    views = {"As the cluster's owner": own, "Through a read-only attachment": attached}
    return {
        "suites": _format_suites(),
        "episodes": shifts_page.text().strip(),
        "diagnosis": format_table(
            ["View", "Incidents", *(outcome.title() for outcome in OUTCOMES)],
            ([view, str(sum(one.values())), *(str(one[name]) for name in OUTCOMES)] for view, one in views.items()),
        ),
        "real-servers": comparison.summary,
        "real-drills": comparison.drills_headline,
        "doctor": f"On the emulator, the findings were right in {own['cause']} of the {sum(own.values())} incidents "
        f"and false alarms that their rules were written for, or in {attached['cause']} through a read-only "
        f"attachment. {comparison.findings_headline}",
    }


def update_blocks(text: str, blocks: Mapping[str, str]) -> str:
    """Return `text` with every `generated` block filled in."""

    def fill(found: re.Match[str]) -> str:
        kind, *arguments = found["what"].split()
        if kind == "versions":
            versions = {suite: int(version) for suite, version in (one.split("=") for one in arguments)}
            content = f"These results are for {describe_versions(versions)}."
        else:
            content = blocks[kind]
        return f"{found[1]}\n{content}\n\n{found[3]}"

    return BLOCK.sub(fill, text)


def describe_versions(versions: Mapping[str, int]) -> str:
    """Name the suite versions of a result, and mark each one that is not the current version."""
    return ", ".join(
        f"`{suite}` v{version}"
        + (
            ""
            if version == catalogue.VERSIONS[suite]
            else f" (**older than the current v{catalogue.VERSIONS[suite]}**)"
        )
        for suite, version in versions.items()
    )


def _format_suites() -> str:
    rows = (
        [f"`{suite}`", str(version), SUITE_CONTENTS[suite].format(count=len(catalogue.names(suite)))]
        for suite, version in catalogue.VERSIONS.items()
    )
    return format_table(["Suite", "Version", "Contents"], rows)


def _read_diagnosis_totals() -> list[dict[str, int]]:
    """Return the number of incidents with each outcome, for each column of the table."""
    total = ACCURACY_PAGE.read_text(encoding="utf-8").partition("| **Total** |")[2].partition("|\n")[0]
    return [{name: int(count) for name, count in re.findall(r"(\w+) (\d+)", cell)} for cell in total.split("|")]
