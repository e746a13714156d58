"""Apply all rules to a survey, and drop the findings that are only symptoms of other findings."""

from __future__ import annotations

from collections.abc import Iterator

from drillyard.health.causes.cause import UNKNOWN
from drillyard.health.checks import HealthCheck
from drillyard.health.findings import applications, differences, disks, hosts, network, overload, scheduling, space
from drillyard.health.findings.finding import Finding, Severity
from drillyard.health.findings.rule import Rule
from drillyard.health.findings.survey import Survey

RULES: tuple[Rule, ...] = tuple(
    rule
    for topic in (hosts, space, network, disks, scheduling, overload, differences, applications)
    for rule in topic.RULES
)
_PD_CTL_BY_CHECK: dict[str, str] = {
    HealthCheck.PD_QUORUM: "health",
    HealthCheck.TIMESTAMPS: "member leader show",
    HealthCheck.REPLICATED: "region check miss-peer",
}


def find_all(survey: Survey) -> tuple[Finding, ...]:
    """Return the findings, critical ones first. If a health check has failed, at least one is critical."""
    found = [(finding, rule.explains) for rule in RULES for finding in rule.apply(survey)]
    kept: list[Finding] = []
    for finding, _ in found:
        is_symptom = any(
            other.cause != finding.cause and finding.cause in symptoms and _covers(other, finding)
            for other, symptoms in found
        )
        is_repeated = finding.subjects and any(
            (one.cause, one.subjects) == (finding.cause, finding.subjects) for one in kept
        )
        if not is_symptom and not is_repeated:
            kept.append(finding)
    critical = [(one, symptoms) for one, symptoms in found if one in kept and one.severity is Severity.CRITICAL]
    unexplained = [
        finding
        for finding in _findings_of_checks(survey)
        if not any(
            finding.cause in (other.cause, UNKNOWN, *symptoms) and _overlaps(other, finding)
            for other, symptoms in critical
        )
    ]
    kept = [one for one in kept if not any(one.cause == other.cause and _covers(other, one) for other in unexplained)]
    return tuple(sorted((*unexplained, *kept), key=lambda finding: finding.severity is not Severity.CRITICAL))


def _covers(cause: Finding, symptom: Finding) -> bool:
    return not cause.subjects or set(cause.subjects) >= set(symptom.subjects)


def _overlaps(cause: Finding, symptom: Finding) -> bool:
    return _covers(cause, symptom) or not set(cause.subjects).isdisjoint(symptom.subjects)


def _findings_of_checks(survey: Survey) -> Iterator[Finding]:
    for cause in survey.check_causes:
        is_about_pd = any(pd.name in cause.members for pd in survey.pds)
        evidence = survey.pd_ctl(_PD_CTL_BY_CHECK.get(survey.failed_check, "health" if is_about_pd else "store"))
        threshold = f"the {survey.failed_check} health check fails"
        yield Finding(
            cause.name, Severity.CRITICAL, cause.members, cause.text, threshold, evidence, cause.fix, cause.data
        )
