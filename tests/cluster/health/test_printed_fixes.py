"""Every printed fix is safe to paste, and removes its cause when it is followed."""

from __future__ import annotations

import asyncio
import inspect
import re
from fnmatch import fnmatchcase

import pytest
from fix_cases import CASES, NOT_PROVOKED, Case
from fix_site import BACKUP, ROWS, Site, commands_in, is_changing, paste
from fix_steps import install_server
from test_bad_certificates import TlsFiles

from drillyard.access import OperationContext
from drillyard.cli import exit_codes
from drillyard.health.causes.catalogue import VERIFY_CAUSES
from drillyard.health.causes.exit_rules import EXIT_RULES
from drillyard.health.causes.state_rules import STATE_RULES
from drillyard.health.findings.rules import RULES
from drillyard.model.topology import Role, Topology
from drillyard.operations.up import verify
from tests.support.waiting import until_async

PATIENCE_S = 180


def has_other_tools_changes(fix: str) -> bool:
    others = (quoted for quoted in re.findall("`(.*?)`", fix) if not quoted.startswith("drillyard "))
    return any(re.search(r"\b(delete|remove|rm|unsafe|set|reset|post)\b", quoted.lower()) for quoted in others)


async def follow_fix(case: Case, site: Site) -> None:
    seen = []

    async def find_cause():
        seen[:] = await site.diagnose(case.wait_s)
        return next((cause for cause in seen if cause.name == case.cause), None)

    async def is_gone():
        return await find_cause() is None

    await site.plant_state()
    before = await site.read_state()
    assert {("row", ROWS[0], b"old"), ("row", ROWS[0], b"new")} <= before
    assert {"safe point", "etcd key", "scheduler"} <= {fact[0] for fact in before}
    await site.run(*case.provoke)
    fix = (await until_async(find_cause, lambda: f"the cause, in {seen}", PATIENCE_S, interval_s=3)).fix

    assert case.says in fix
    assert not has_other_tools_changes(fix)
    changes = list(filter(is_changing, commands_in(fix)))
    assert len(changes) == len(case.changes), fix
    for command, expected in zip(changes, case.changes, strict=True):
        assert fnmatchcase(command, f"{expected} --name {site.viewed_as}")
    first, last = (case.advice, []) if case.is_advice_first else ([], case.advice)
    await site.run(*first)
    for command in commands_in(fix):
        may_be_unhealthy = command.startswith(("verify", "status")) and last
        code = await paste(site.cluster.scope, command)
        assert code == exit_codes.OK or (may_be_unhealthy and code == exit_codes.NOT_READY), command
    await site.run(*last)
    await until_async(is_gone, lambda: f"the cause to leave {seen}", PATIENCE_S, interval_s=3)

    await site.run(*case.afterwards)
    report = await verify(site.cluster, PATIENCE_S)
    assert report.is_ready, report.trouble
    assert await is_gone()  # it was not merely hidden by another cause
    assert before - await site.read_state() == set()


@pytest.mark.provokes("pd-removed")
@pytest.mark.timeout(600)
@pytest.mark.parametrize("case", CASES, ids=lambda case: f"{case.runtime} {case.cause} {case.when}".strip())
def test_the_fix_removes_the_cause_and_loses_nothing(case: Case, virtual_cluster, drillyard, tmp_path, monkeypatch):
    monkeypatch.setattr("drillyard.watch.observer.POLL_S", 1.0)  # polling dominates the cost of a virtual wait
    tls_files = TlsFiles(tmp_path) if case.has_tls else None

    async def steps(cluster):
        with pytest.MonkeyPatch.context() as patches:
            site = Site(cluster, tmp_path, patches, tls_files)
            try:
                await follow_fix(case, site)
            finally:
                for task in site.tasks:
                    task.cancel()

    async def on_processes():
        async with OperationContext.for_home(drillyard.home).open_cluster("test") as cluster:
            await cluster.refresh()
            await steps(cluster)

    if case.runtime == "virtual":
        topology = Topology.of(case.pd, case.tikv)
        for member in topology.members:
            topology = topology.with_config(member.name, case.pd_config if member.role is Role.PD else case.tikv_config)
        virtual_cluster(steps, topology)
    else:
        path = tls_files.topology if tls_files else drillyard.topology(case.pd, case.tikv)
        options = ("--topology", str(path), "--tikv-binary", install_server(tmp_path))
        assert drillyard("up", "--name", "test", *options).code == exit_codes.OK
        asyncio.run(on_processes())


def test_harmful_commands_are_noticed(virtual_cluster, tmp_path, monkeypatch):
    async def steps(cluster):
        site = Site(cluster, tmp_path, monkeypatch)
        await site.plant_state()
        before = await site.read_state()
        await site.run(
            "act set setting=replication.max-replicas value=1 --yes",
            "act remove-scheduler scheduler=evict-leader-scheduler",
            f"act pd-send method=DELETE path=/gc/safepoint/{BACKUP} --yes",
            "act etcd-delete key=/backup/checkpoint --yes",
            20,
        )
        return {fact[0] for fact in before - await site.read_state()}

    assert virtual_cluster(steps) == {"max-replicas", "replicas", "scheduler", "safe point", "etcd key"}


def test_every_cause_has_a_case_or_a_reason():
    provoked = {case.cause for case in CASES}
    assert {*VERIFY_CAUSES, *(rule.cause for rule in RULES)} == provoked | NOT_PROVOKED.keys()
    assert not provoked & NOT_PROVOKED.keys()


def test_fixes_that_know_nothing_of_the_cluster_only_start_members():
    """This covers the causes that cannot be brought about, and the fixes that evidence bundles record."""
    for rule in (*EXIT_RULES, *STATE_RULES):
        changes = list(filter(is_changing, commands_in(rule.fix.replace("{option}", ""))))
        assert changes in ([], ["up"], ["down", "up"]), rule.name
        assert not has_other_tools_changes(rule.fix), rule.name
    for rule in RULES:
        if rule.cause in NOT_PROVOKED:
            assert not re.search(r"\.act\(|`drillyard|suggest_", inspect.getsource(rule.detect)), rule.cause
