"""Apply all rules to a survey, and drop the findings that are only symptoms of other findings."""

from __future__ import annotations

from collections.abc import Iterator

from drillyard.health.causes.cause import UNKNOWN
from drillyard.health.checks import HealthCheck
from drillyard.health.findings import (
    applications,
    balance,
    coverage,
    differences,
    disks,
    hosts,
    network,
    overload,
    placement,
    recent_restarts,
    region_sizes,
    removal,
    repair,
    resources,
    space,
)
from drillyard.health.findings.finding import ClusterFinding, Severity
from drillyard.health.findings.rule import Rule
from drillyard.health.findings.survey import Survey
from drillyard.health.restarts import RestartState

RULES: tuple[Rule, ...] = tuple(
    rule
    for topic in (
        *(hosts, removal, space, network, disks, repair, placement, balance, region_sizes),
        *(overload, resources, differences, applications, recent_restarts, coverage),
    )
    for rule in topic.RULES
)
_MEMBER_IS_DOWN = ("store-down", "store-disconnected", "pd-down", "killed", "stopped")
_START_SYMPTOMS = ("slow-start", "replica-behind")
_RESTART_SYMPTOMS = (
    *_START_SYMPTOMS,
    *("stopped", "store-down", "store-disconnected", "pd-down", "not-serving", "link-cut", "pd-no-leader"),
    *("pd-leader-unreachable", "leaders-evicted", "cpu-starved", coverage.INCOMPLETE),
)
_PD_CTL_BY_CHECK: dict[str, str] = {
    HealthCheck.PD_QUORUM: "health",
    HealthCheck.TIMESTAMPS: "member leader show",
    HealthCheck.REPLICATED: "region check miss-peer",
}

Symptoms = dict[ClusterFinding, tuple[str, ...]]  # finding -> the causes that it explains


def find_all(survey: Survey) -> tuple[ClusterFinding, ...]:
    """Return the findings, critical ones first.

    If a health check has failed, at least one is critical, unless an orderly restart explains the failure.
    """
    symptoms = _without_symptoms({finding: rule.explains for rule in RULES for finding in rule.apply(survey)})
    of_checks = [
        finding
        for finding in _findings_of_checks(survey)
        if not any(
            _is_critical(other)
            and finding.cause in (other.cause, UNKNOWN, *explained)
            and _accounts_for(survey, other, finding)
            for other, explained in symptoms.items()
        )
    ]
    unique: dict[tuple[str, object], ClusterFinding] = {}
    for finding in sorted((*of_checks, *symptoms), key=_is_critical, reverse=True):
        unique.setdefault((finding.cause, finding.subjects or finding.measured), finding)
    return tuple(finding for finding in unique.values() if not _is_due_to_restart(survey, finding))


def _is_due_to_restart(survey: Survey, finding: ClusterFinding) -> bool:
    explained = {member.name for member in survey.members if finding.cause in _symptoms_of(member.restart)}
    return bool(finding.subjects) and explained.issuperset(finding.subjects)


def _symptoms_of(state: RestartState) -> tuple[str, ...]:
    if state is RestartState.JUST_STARTED:
        return _START_SYMPTOMS
    return _RESTART_SYMPTOMS if state.is_in_progress else ()


def _without_symptoms(found: Symptoms) -> Symptoms:
    """Drop the findings that another explains. A warning cannot explain a critical finding."""
    return {
        finding: own
        for finding, own in found.items()
        if not any(
            finding.cause in explained
            and _covers(other, finding)
            and (_is_critical(other) or not _is_critical(finding))
            for other, explained in found.items()
            if other.cause != finding.cause
        )
    }


def _is_critical(finding: ClusterFinding) -> bool:
    return finding.severity is Severity.CRITICAL


def _covers(cause: ClusterFinding, symptom: ClusterFinding) -> bool:
    return not cause.subjects or set(cause.subjects) >= set(symptom.subjects)


def _accounts_for(survey: Survey, cause: ClusterFinding, failure: ClusterFinding) -> bool:
    """True if the subjects fit. A failed check can also name bystanders, but a member that is down is never one."""
    if failure.cause in _MEMBER_IS_DOWN:
        return set(cause.subjects) >= set(failure.subjects)
    if survey.failed_check in (HealthCheck.PD_QUORUM, HealthCheck.TIMESTAMPS) and any(
        store.name in cause.subjects for store in survey.stores
    ):
        return not set(cause.subjects).isdisjoint(failure.subjects)  # PD works whatever happens to the stores
    return _covers(cause, failure) or not set(cause.subjects).isdisjoint(failure.subjects)


def _findings_of_checks(survey: Survey) -> Iterator[ClusterFinding]:
    for cause in survey.check_causes:
        is_about_pd = any(pd.name in cause.members for pd in survey.pds)
        evidence = survey.pd_ctl(_PD_CTL_BY_CHECK.get(survey.failed_check, "health" if is_about_pd else "store"))
        threshold = f"the {survey.failed_check} health check fails"
        yield ClusterFinding(
            cause.name, Severity.CRITICAL, cause.members, cause.text, threshold, evidence, cause.fix, cause.data
        )
