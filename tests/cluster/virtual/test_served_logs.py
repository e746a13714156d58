"""The Diagnostics service of the emulated members, and what an attachment does with it."""

import asyncio
import json
import re
from contextlib import aclosing, asynccontextmanager, closing

import pytest

from drillyard.clients import diagnostics
from drillyard.clients.calls import CallFailed, dial_directly
from drillyard.clients.diagnostics import DiagnosticsClient, format_line, to_ms
from drillyard.clients.pd import create_channel
from drillyard.errors import NotServed
from drillyard.model.deployment import Operation
from drillyard.model.machine import MachineFacts
from drillyard.model.topology import Topology
from drillyard.operations import status
from drillyard.operations.findings import collect_findings
from drillyard.operations.survey.restart_history import RestartHistory
from drillyard.operations.up import diagnose, verify
from drillyard.runtimes.contract import AttachRequest
from drillyard.web.views.logs import LogReader, search_logs
from drillyard.wire import diagnosticspb as pb
from drillyard.wire.diagnosticspb_services import DIAGNOSTICS
from tests.support.current_findings import current_findings

SMALL = Topology.of(1, 1)


@pytest.fixture
def searches(monkeypatch):
    made, search = [], DiagnosticsClient.search

    async def counted(client, *arguments):
        made.append(arguments)
        return await search(client, *arguments)

    monkeypatch.setattr(DiagnosticsClient, "search", counted)
    return made


@asynccontextmanager
async def attached(owner, member):
    """Yield the attachment, and its name for one of the owner's members."""
    await owner.runtime.attach(AttachRequest("prod", owner.deployment.pd_endpoints))
    async with owner.scope.open_cluster("prod") as prod:
        members = (await prod.refresh()).members
        yield prod, next(one.name for one in members if one.address == owner.member(member).address)


async def operate(owner, member, *operations):
    for operation in operations:
        await owner.runtime.operate_member(owner.name, member, operation)
        await asyncio.sleep(4)


def write_log(owner, member, *texts, level=pb.Warn):
    at_ms = to_ms(owner.clock.now())
    with owner.member(member).log_path.open("a") as log:
        for text in texts:
            log.write(format_line(pb.LogMessage(time=at_ms, level=level, message=f'[x.py:1] ["{text}"]')) + "\n")


def test_the_service_filters_like_a_real_server_and_hides_the_emulator(virtual_cluster):
    async def steps(owner):
        for member in owner.deployment.members:
            client = DiagnosticsClient(member.address, dial_directly)
            served = (await client.tail(1000, owner.clock.now())).lines
            assert "Welcome to" in served[0]
            assert await client.machine() == MachineFacts(1, 8 << 30, (await client.machine()).disks)
            assert (await client.search(0, 1 << 50, 10, "emulated|drillyard")).entries == ()
            with pytest.raises(CallFailed, match="regexp"):
                await client.search(0, 1 << 50, 10, "(")

            await asyncio.sleep(1)
            write_log(owner, member.name, "needle warn")
            write_log(owner, member.name, "needle error", level=pb.Error)
            write_log(owner, member.name, "needle fatal", level=pb.UNKNOWN)
            with closing(create_channel(member.address, dial_directly)) as channel:
                info = await channel.unary(DIAGNOSTICS.server_info, pb.ServerInfoRequest())
                async with channel.open(DIAGNOSTICS.search_log) as stream:
                    await stream.send(pb.SearchLogRequest(levels=[pb.Error], patterns=["need", "le "]), end=True)
                    levels = [one.level async for response in stream for one in response.messages]
            assert levels == [pb.Error, pb.UNKNOWN]  # an unknown level always passes
            giveaways = rf"\.py\b|drillyard|emulat|{re.escape(str(owner.home))}"
            assert not re.search(giveaways, "\n".join((*served, str(info))), re.IGNORECASE)

    virtual_cluster(steps, SMALL)


def test_logs_are_read_followed_and_saved_within_limits(virtual_cluster, searches, monkeypatch):
    async def steps(owner):
        async with attached(owner, "tikv0") as (prod, store):
            assert {line.member for line in await status.logs(prod, None, 3)} == {"pd0", store}
            assert len(searches) == 2

            async with aclosing(status.follow(prod, store)) as lines:
                first = asyncio.ensure_future(anext(lines))
                await asyncio.sleep(1)
                write_log(owner, "tikv0", "new one", "new one")
                followed = [await first, await anext(lines)]
                write_log(owner, "tikv0", "new two")
                followed.append(await anext(lines))
            assert [re.findall(r"new \w+", line.text) for line in followed] == [["new one"], ["new one"], ["new two"]]

            reader, member = LogReader(prod), [prod.member(store)]
            assert (await search_logs(reader, member, "new one", "warn"))["matches"] == 2
            searches.clear()
            assert (await search_logs(reader, member, "new two", "warn"))["matches"] == 1
            assert searches == []

            await diagnose(prod)
            (bundle,) = prod.deployment.evidence_dir.glob("*-diagnosis")
            assert "new two" in (bundle / f"logs/{store}.log").read_text()
            assert json.loads((bundle / f"hosts/{store}.json").read_text())["memory_bytes"] == 8 << 30

            for second in range(20):
                await asyncio.sleep(1)
                write_log(owner, "tikv0", *[f"flood {second}"] * 100)
            monkeypatch.setattr(diagnostics, "MAX_SEARCH_BYTES", 30_000)
            assert "flood 19" in (await status.logs(prod, store, 5))[-1].text
            cut = await status.logs(prod, store, 2000)
            assert ("size limit" in cut[0].text, "flood 19" in cut[-1].text) == (True, True)

            await operate(owner, "tikv0", Operation.KILL)
            with pytest.raises(NotServed, match=r"it is down.*on its host \S+ \(its --log-file"):
                await status.logs(prod, store, 5)
            assert "it is down" in (await status.logs(prod, None, 5))[-1].text

    virtual_cluster(steps, SMALL)


def test_a_crash_loop_is_reported_between_crashes(virtual_cluster, searches):
    async def steps(owner):
        async with attached(owner, "tikv1") as (prod, store):
            assert await current_findings(prod) == ()
            for _ in range(3):
                await operate(owner, "tikv1", Operation.KILL)
                assert "log on its host 1" in (await verify(prod)).trouble.cause.fix
                await operate(owner, "tikv1", Operation.START)
            assert (await verify(prod, 60)).is_ready
            history = RestartHistory()
            (finding,) = await collect_findings(prod, None, history)
            assert (finding.cause, finding.severity, finding.subjects) == ("recent-restart", "warning", (store,))
            assert re.search(r"has started [34] times.*no shutdown line.*8.0 GiB of memory", finding.measured)
            searches.clear()
            assert len(await collect_findings(prod, None, history)) == 1
            assert await current_findings(owner) == ()
            assert searches == []

            await operate(owner, "pd0", Operation.RESTART)
            assert (await verify(prod, 60)).is_ready
            assert [one.subjects for one in await current_findings(prod)] == [(store,)]

            for operation in (Operation.KILL, Operation.START):
                await asyncio.gather(*(operate(owner, one.name, operation) for one in owner.deployment.members))
            assert (await verify(prod, 60)).is_ready
            assert await current_findings(prod) == ()

    virtual_cluster(steps, Topology.of(1, 3))
