"""Rules for members that disagree about the time, or that differ in version or settings."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator, Mapping
from itertools import pairwise
from statistics import median

from drillyard.health.checks import CLOCK_SKEW_S
from drillyard.health.findings.rule import (
    Match,
    format_duration,
    list_briefly,
    names_of,
    rule,
)
from drillyard.health.findings.survey import Survey, SurveyedMember
from drillyard.model.topology import Role

MAX_CLOCK_DRIFT_S = 3.0  # members report their time in whole seconds
# Settings that identify a member, or whose defaults TiKV derives from its host's CPUs and memory.
_MEMBER_SPECIFIC = re.compile(
    r"(addr|address|dir|dirname|directory|path|file|filename|endpoints|capacity|threads|thread-count|pool-size"
    r"|concurrency|memory-quota|memory-limit|memory-usage-limit|write-buffer-limit|cache-size|conn-num)$"
    r"|(evict|stop-load)-threshold$|max-background|max-(sub-)?compactions|^server\.labels|^security\."
)
_PD_MEMBER_SETTINGS = ("lease", "election-interval", "tick-interval", "tso-save-interval", "quota-backend-bytes")


@rule(
    "clock-jump",
    f"PD's timestamps are over {CLOCK_SKEW_S:g} s ahead of this machine's clock",
    explains=("hot-key",),
    data="ordering is safe, but locks do not expire until the clock has caught up",
)
def timestamps_ahead(survey: Survey) -> Iterator[Match]:
    offsets = [one.clock_offset_s for one in survey.members if one.clock_offset_s is not None]
    # If the members' clocks are just as far ahead, it is this machine's clock that is wrong.
    if survey.timestamps_ahead_s - max(0.0, median(offsets or [0.0])) > CLOCK_SKEW_S and survey.pds:
        yield Match(
            (),
            f"PD's timestamps are {format_duration(survey.timestamps_ahead_s)} ahead of this machine's clock",
            (survey.pd_leader or survey.pds[0]).metrics_command("pd_cluster_tso"),
            "check NTP on this machine and on the PD hosts, and never move PD's timestamp back; "
            f"{survey.act('locks', older_s=0)} shows the locks that cannot expire",
        )


@rule("clock-drift", f"a member's clock is over {MAX_CLOCK_DRIFT_S:g} s from the median of all members")
def clock_drift(survey: Survey) -> Iterator[Match]:
    offsets = {one.name: one.clock_offset_s for one in survey.members if one.clock_offset_s is not None}
    usual = median(offsets.values()) if offsets else 0.0
    if off := [one for one in survey.members if abs(offsets.get(one.name, usual) - usual) > MAX_CLOCK_DRIFT_S]:
        yield Match(
            names_of(off),
            list_briefly(f"{name}'s clock is off by {offsets[name] - usual:+.0f} s" for name in names_of(off)),
            f"{off[0].curl('/status', '-si')} | grep -i ^date",
            "check NTP on the host (`chronyc tracking`), and let it correct the clock gradually",
            is_critical=False,
        )


def _find_outliers(values: Mapping[str, object]) -> tuple[tuple[str, ...], str]:
    """Return the members whose value is not the most common one, and a description of the difference."""
    texts = {name: str(value) for name, value in values.items()}
    usual = next((text for text, _ in Counter(texts.values()).most_common(1)), "")
    outliers = tuple(name for name, text in texts.items() if text != usual)
    return outliers, f"{list_briefly(f'{texts[name]} on {name}' for name in outliers)}, but {usual} elsewhere"


@rule("versions-differ", "members of the same role run different versions")
def versions_differ(survey: Survey) -> Iterator[Match]:
    for members, listing in ((survey.pds, "member"), (survey.stores, "store")):
        outliers, text = _find_outliers({one.name: one.version for one in members if one.is_active and one.version})
        if outliers:
            fix = "ask the cluster's owner whether an upgrade is in progress or was interrupted; do not downgrade"
            yield Match(outliers, f"the version is {text}", survey.pd_ctl(listing), fix, is_critical=False)


@rule("settings-differ", "members of the same role differ in a setting other than an address, path or hardware size")
def settings_differ(survey: Survey) -> Iterator[Match]:
    pairs = pairwise(store.settings for store in survey.stores if store.settings)
    unequal = {name for one, other in pairs for name, value in one.items() if other.get(name) != value}
    comparable = sorted(name for name in unequal if not _MEMBER_SPECIFIC.search(name))
    for members, names in ((survey.pds, _PD_MEMBER_SETTINGS), (survey.stores, comparable)):
        subjects, texts = set[str](), []
        for name in names:
            outliers, text = _find_outliers({one.name: one.settings[name] for one in members if name in one.settings})
            if outliers:
                subjects.update(outliers)
                texts.append(f"{name} is {text}")
        if differing := [member for member in members if member.name in subjects]:
            measured = texts[0] + (f", and {len(texts) - 1} more differ" if len(texts) > 1 else "")
            fix = "ask the cluster's owner which value is intended"
            yield Match(names_of(differing), measured, _config_command(differing[0]), fix, is_critical=False)


def _config_command(member: SurveyedMember) -> str:
    if member.role is Role.PD:
        return member.curl("/pd/api/v1/config", "-s -H 'PD-Allow-follower-handle: true'")
    return member.curl("/config")


RULES = (timestamps_ahead, clock_drift, versions_differ, settings_differ)
