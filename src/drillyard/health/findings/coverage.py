"""Report the facts that could not be read, so that a gap in the survey is not mistaken for good health."""

from __future__ import annotations

from collections.abc import Iterator

from drillyard.health.findings import metrics
from drillyard.health.findings.finding import UncheckedRule
from drillyard.health.findings.rule import Match, list_briefly, names_of, rule
from drillyard.health.findings.survey import Survey

INCOMPLETE = "diagnosis-incomplete"


@rule(INCOMPLETE, "all health checks pass, but a member's metrics, PD's state or the locks cannot be read")
def diagnosis_incomplete(survey: Survey) -> Iterator[Match]:
    if not survey.have_checks_passed:
        return
    fix = "try again; if it persists, check the member's load and any proxy or firewall in front of its HTTP API"
    if unread := [member for member in survey.members if member.is_unread]:
        measured = f"the metrics of {list_briefly(names_of(unread))} could not be read, so problems may be missed"
        yield Match(names_of(unread), measured, unread[0].curl("/metrics", "-si"), fix, is_critical=False)
    if survey.unread:
        measured = f"the cluster's {list_briefly(survey.unread)} could not be read, so problems may be missed"
        yield Match((), measured, survey.pd_ctl("config show"), fix, is_critical=False)


def find_unchecked(survey: Survey) -> Iterator[UncheckedRule]:
    """Yield the gaps that are normal for the servers' version or configuration, and are therefore no finding."""
    for members, quota, title in (
        (survey.stores, metrics.MEMORY_QUOTA, "TiKV"),
        (survey.pds, metrics.PD_MEMORY_QUOTA, "PD"),
    ):
        if old := [one for one in members if one.metrics.after and quota not in one.metrics.after]:
            reason = f"{title} does not report its memory limit before version 8.1"
            yield UncheckedRule("near-limit", names_of(old), reason)
    if survey.settings and survey.temporary_settings is None:
        for cause in ("repair-off", "balance-off"):
            yield UncheckedRule(cause, (), "temporary settings are missed, because PD's etcd could not be read")


RULES = (diagnosis_incomplete,)
