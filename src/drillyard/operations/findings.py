"""Survey a cluster and apply the diagnosis rules. Every user interface gets its findings from here."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from typing import TYPE_CHECKING

from drillyard.access import ClusterAccess
from drillyard.health.causes.exit_diagnosis import find_rejected_store_id
from drillyard.health.causes.progress import is_loading_regions
from drillyard.health.exits import ExitedMember
from drillyard.health.findings.coverage import find_unchecked
from drillyard.health.findings.finding import ClusterFinding, UncheckedRule
from drillyard.health.findings.rules import find_all
from drillyard.health.findings.survey import Survey, SurveyedHost, SurveyedMember
from drillyard.health.report import Problem
from drillyard.health.restarts import MemberEvidence, RestartEvidence, find_states_during_survey
from drillyard.model.deployment import Deployment, TidbPresence, format_name_option
from drillyard.model.member import DeployedMember
from drillyard.model.topology import Role
from drillyard.operations.explain_failure import fetch_log_tails
from drillyard.operations.host_status import hosts_down
from drillyard.operations.survey.source import essential_timeout_s
from drillyard.runtimes.data_dirs import list_data_dirs
from drillyard.runtimes.rolling_restart_lock import has_rolling_restart_run_since
from drillyard.runtimes.trial_lock import is_in_trial

if TYPE_CHECKING:
    from drillyard.operations.survey.restart_history import RestartHistory

# With these causes, whatever responds at the members' addresses may not be this cluster.
NOT_SURVEYED = ("foreign-cluster", "addresses-unreachable")


async def collect_findings(
    cluster: ClusterAccess, problem: Problem | None, history: RestartHistory | None = None
) -> tuple[ClusterFinding, ...]:
    """Return the findings, most important first. `problem` is the result of the latest health checks.

    The result is empty during a trial.
    """
    return (await apply_rules(cluster, problem, history))[0]


async def apply_rules(
    cluster: ClusterAccess, problem: Problem | None, history: RestartHistory | None = None
) -> tuple[tuple[ClusterFinding, ...], tuple[UncheckedRule, ...]]:
    """Return the findings as `collect_findings` does, and the rules that could not be checked."""
    if is_in_trial((await cluster.refresh()).directory):
        return (), ()
    survey = await survey_cluster(cluster, problem, history)
    return find_all(survey), tuple(find_unchecked(survey))


async def survey_cluster(
    cluster: ClusterAccess, problem: Problem | None, history: RestartHistory | None = None
) -> Survey:
    from drillyard.operations.survey.collect import take_survey  # lazy, to avoid loading the RPC library
    from drillyard.operations.survey.direct import DirectSource
    from drillyard.operations.survey.machines import add_machine_facts
    from drillyard.operations.survey.restart_history import RestartHistory

    deployment = cluster.deployment
    causes = (problem.cause, *problem.other_causes) if problem and problem.cause else ()
    began = problem.checked_at if problem and problem.checked_at else cluster.clock.now()
    tls_paths = next((member.tls_paths for member in deployment.topology.members if member.tls_paths), ())
    if deployment.address_map:
        await cluster.connect()

    async def describe(member: DeployedMember) -> SurveyedMember:
        http_address = member.status_address or member.address
        if deployment.address_map:  # other routes, such as port forwards, end with this command
            http_address = cluster.resolve_address(http_address)
        return SurveyedMember(
            member.name,
            member.role,
            member.address,
            url=f"{'https' if tls_paths else 'http'}://{http_address}",
            is_active=member.running and not member.paused,
            tls_paths=tls_paths,
            started_at=member.began_at,
            host=await _inspect_host(cluster, member) if problem and not member.is_attached else SurveyedHost(),
        )

    known = Survey(
        members=tuple(await asyncio.gather(*map(describe, deployment.members))),
        have_checks_passed=problem is None,
        failed_check=problem.gate if problem else "",
        check_causes=causes,
        voter_counts=problem.voter_counts if problem else (),
        is_attached=deployment.is_attached,
        is_tidb=deployment.tidb is TidbPresence.PRESENT,
        option=format_name_option(cluster.name),
    )
    if not deployment.is_up or deployment.is_foreign or any(cause.name in NOT_SURVEYED for cause in causes):
        return known
    await cluster.connect()
    survey = await take_survey(DirectSource(cluster, essential_timeout_s(known)), known)
    survey = await (history or RestartHistory()).add_to(replace(survey, at=cluster.clock.now()), cluster)
    survey = await add_machine_facts(survey, cluster.resolve_address)
    is_rolling = has_rolling_restart_run_since(deployment.directory, began)
    evidence = _gather_restart_evidence(survey, deployment, cluster.clock.now(), is_rolling=is_rolling)
    states = find_states_during_survey(evidence, problem.restart_states if problem else None)
    members = tuple(replace(one, restart=states[one.name]) for one in survey.members)
    return replace(survey, members=members, unread=() if is_rolling else survey.unread)


def _gather_restart_evidence(survey: Survey, deployment: Deployment, at: float, *, is_rolling: bool) -> RestartEvidence:
    processes = {member.name: member for member in deployment.members}
    members = {
        one.name: MemberEvidence(
            one.role, processes[one.name], one.store.is_evicted, one.store.leaders, one.store.last_heartbeat
        )
        for one in survey.members
    }
    can_move_leaders = bool(survey.settings.get("schedule.leader-schedule-limit"))
    return RestartEvidence(at, members, is_rolling=is_rolling, can_move_leaders=can_move_leaders)


async def _inspect_host(cluster: ClusterAccess, member: DeployedMember) -> SurveyedHost:
    if not member.running and member.name in hosts_down(cluster):
        return SurveyedHost(is_down=True)
    if member.role is Role.PD or not member.files or member.paused:
        return SurveyedHost()
    lines = (await fetch_log_tails(cluster, member, 0.0)).lines
    if member.running or member.exit is None:
        return SurveyedHost(is_loading=member.running and is_loading_regions(lines, cluster.clock.now()))
    deployment = cluster.deployment
    others = (path for path in list_data_dirs(deployment, member.name) if path != member.data_dir)
    return SurveyedHost(
        rejected_store_id=find_rejected_store_id(ExitedMember(member, lines)),
        other_data_dirs=tuple(str(path.relative_to(deployment.directory)) for path in others if any(path.iterdir())),
    )
