"""Rules for regions that are not merged or not split."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress

from drillyard.health.findings.pd_switches import PdSwitch, boolean_switch, find_paused_checkers, find_switched_off
from drillyard.health.findings.rule import Match, list_briefly, rule
from drillyard.health.findings.survey import Survey
from drillyard.inputs.limits import BadInput
from drillyard.inputs.quantities import parse_bytes

MIN_SMALL_REGIONS = 32
OVERSIZED_MIB = 1024  # where TiKV's own alert fires
MERGE_CHECKER = "merge"
MERGE_SIZE, MERGE_LIMIT = PdSwitch("schedule.max-merge-region-size", 54), PdSwitch("schedule.merge-schedule-limit", 8)
SPLIT_SWITCH = boolean_switch("schedule.enable-tikv-split-region")
MERGE_SWITCHES = (MERGE_SIZE, PdSwitch("schedule.max-merge-region-keys", 540_000), MERGE_LIMIT)


def is_merging_off(survey: Survey) -> bool:
    """True if a setting stops merges. A key limit of 0 alone only means that PD derives it from the size limit."""
    return 0 in (survey.setting_in_effect(MERGE_SIZE.name), survey.setting_in_effect(MERGE_LIMIT.name))


@rule("merge-off", f"merging is paused or turned off, and at least {MIN_SMALL_REGIONS} regions are nearly empty")
def merge_off(survey: Survey) -> Iterator[Match]:
    if survey.small_regions >= MIN_SMALL_REGIONS:
        effect = f"{survey.small_regions} nearly empty regions remain"
        yield from find_paused_checkers(survey, {MERGE_CHECKER: effect})
        if is_merging_off(survey):
            yield from find_switched_off(survey, MERGE_SWITCHES, effect)


def _largest_usual_mib(survey: Survey) -> int:
    sizes = {one.settings.get("coprocessor.region-max-size") or 0 for one in survey.stores}
    with suppress(BadInput):
        return max(OVERSIZED_MIB, *(2 * parse_bytes(size) >> 20 for size in sizes), 0)
    return OVERSIZED_MIB


@rule("region-oversized", "a region is larger than both 1 GiB and twice `coprocessor.region-max-size`")
def region_oversized(survey: Survey) -> Iterator[Match]:
    limit_mib = _largest_usual_mib(survey)
    sizes = ((size, region) for region, size in survey.region_sizes_mib.items() if size > limit_mib)
    if not (large := sorted(sizes, reverse=True)):
        return
    measured = list_briefly(f"region {region} holds {size / 1024:.1f} GiB" for size, region in large)
    if forbidden := list(find_switched_off(survey, [SPLIT_SWITCH], f"regions do not split: {measured}")):
        yield from forbidden
    else:
        yield Match(
            (),
            measured,
            survey.pd_ctl("region topsize"),
            "if an import is running, wait for it; otherwise look for failed splits in the log of the region's leader, "
            f"and run {survey.act('split-region', region=large[0][1])}",
            is_critical=False,
        )


RULES = (merge_off, region_oversized)
