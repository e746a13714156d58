"""Rules for members that are running out of memory or open files."""

from __future__ import annotations

import math
from collections.abc import Iterator

from drillyard.health.findings import metrics
from drillyard.health.findings.overload import NEAR_LIMIT
from drillyard.health.findings.rule import Match, list_briefly, names_of, rule
from drillyard.health.findings.survey import Survey

CACHE = "storage.block-cache.capacity"


@rule("near-limit", f"a member uses over {NEAR_LIMIT:.0%} of its memory or open file limit")
def near_limit(survey: Survey) -> Iterator[Match]:
    for resource, used, limit, fix in (
        ("memory", metrics.MEMORY, metrics.MEMORY_QUOTA, f"add memory, or lower `{CACHE}`"),
        ("memory", metrics.MEMORY, metrics.PD_MEMORY_QUOTA, "add memory; PD needs more as the regions grow in number"),
        ("open file", metrics.OPEN_FILES, metrics.MAX_OPEN_FILES, "look for leaked connections, or raise the limit"),
    ):
        shares = {
            one.name: one.metrics.highest(used) / (one.metrics.highest(limit) or math.inf) for one in survey.members
        }
        if near := [one for one in survey.members if shares[one.name] > NEAR_LIMIT]:
            uses = (f"{name} uses {shares[name]:.0%} of its {resource} limit" for name in names_of(near))
            yield Match(names_of(near), list_briefly(uses), near[0].metrics_command(used), fix, is_critical=False)


RULES = (near_limit,)
