"""Leader transfers, and PD members that join or are removed while others die, on virtual time."""

from __future__ import annotations

import asyncio
import http.client
from functools import partial
from pathlib import Path

import pytest

from tests.support.pd_processes import CONFIG
from tests.support.virtual_pds import V1, VirtualPds, on_virtual_pds
from tests.support.waiting import until_async


def said(log: Path, line: str) -> bool:
    return line in log.read_text()


def test_leader_transfer_on_request(tmp_path: Path) -> None:
    async def steps(servers: VirtualPds) -> None:
        leader = await servers.wait_for_leader()
        other, third = (place for place in range(3) if place != leader)
        refusal = await servers.send(third, "POST", f"{V1}/leader/transfer/nope")
        assert refusal == (500, "no valid pd to transfer etcd leader")
        path = f"{V1}/leader/transfer/{servers.names[other]}"
        submitted = (200, "The transfer command is submitted.")
        assert await servers.send(third, "POST", path) == submitted
        await servers.wait_for_leader(among=[other])
        assert await servers.send(other, "POST", path) == submitted  # already the leader
        assert await servers.send(other, "POST", f"{V1}/leader/resign") == (200, "The resign command is submitted.")
        leader = await servers.wait_for_leader(among=[leader, third])
        gone = next(place for place in range(3) if place != leader)
        await servers.kill(gone)
        status, text = await servers.send(leader, "POST", f"{V1}/leader/transfer/{servers.names[gone]}")
        assert (status, text[:27]) == (500, "[PD:etcd:ErrEtcdMoveLeader]")
        assert await servers.wait_for_leader() == leader

    on_virtual_pds(tmp_path, steps)


def test_a_member_of_higher_priority_comes_to_lead(tmp_path: Path) -> None:
    async def steps(servers: VirtualPds) -> None:
        leader = await servers.wait_for_leader()
        chosen = next(place for place in range(3) if place != leader)
        path = f"{V1}/members/name/{servers.names[chosen]}"
        assert await servers.send(leader, "POST", path, {"leader-priority": "x"}) == (400, "bad format leader priority")
        assert await servers.send(leader, "POST", f"{V1}/members/name/x", {}) == (404, "not found, pd: x")
        assert await servers.send(leader, "POST", path, {"leader-priority": 5}) == (200, "success")
        await servers.wait_for_leader(among=[chosen])
        shown = (await until_async(lambda: servers.ask(chosen, f"{V1}/members"), "the members"))["members"]
        assert {each["name"]: each.get("leader_priority") for each in shown}[servers.names[chosen]] == 5

    on_virtual_pds(tmp_path, steps, config=CONFIG + 'LeaderPriorityCheckInterval = "200ms"\n')


@pytest.mark.parametrize("is_leader", [False, True])
def test_a_removed_member_keeps_running_but_is_inactive(tmp_path: Path, is_leader: bool) -> None:
    async def steps(servers: VirtualPds) -> None:
        leader = await servers.wait_for_leader()
        gone = leader if is_leader else next(place for place in range(3) if place != leader)
        left = [place for place in range(3) if place != gone]
        path = f"{V1}/members/name/{servers.names[gone]}"
        assert await servers.send(left[0], "DELETE", path) == (200, f"removed, pd: {servers.names[gone]}")
        await servers.wait_for_leader(*left)
        assert await servers.member_names(left[0]) == sorted(servers.names[place] for place in left)
        assert (await servers.send(left[0], "DELETE", path))[0] == 404
        log = servers.log(gone)
        await until_async(lambda: "has been removed from the cluster" in log.read_text(), "the member logs its removal")
        assert gone in servers.running
        term = await servers.ask(left[0], f"{V1}/leader")
        await servers.kill(gone)
        await servers.start(gone)  # with its old data and flags
        await until_async(
            lambda: log.read_text().count("has been removed from the cluster") == 2, "the member logs its removal again"
        )
        assert gone in servers.running
        assert await servers.ask(left[0], f"{V1}/leader") == term  # the leader is unchanged
        # Both remaining members are now needed for a quorum.
        assert (await servers.send(left[0], "DELETE", f"{V1}/members/id/12345"))[0] == 500

    on_virtual_pds(tmp_path, steps)


def test_a_member_killed_while_joining_eventually_joins(tmp_path: Path) -> None:
    async def steps(servers: VirtualPds) -> None:
        new = servers.add("pd9")
        log = servers.log(new)
        for line in ("joining a cluster", "PD config", "server is started"):
            log.write_text("")
            await servers.start(new)
            await until_async(partial(said, log, line), line, interval_s=0.002)  # a join takes only milliseconds
            await servers.kill(new)
            await servers.wait_for_leader(0, 1, 2)
        await servers.start(new)
        await servers.wait_until_healthy(0, 1, 2, new)

        async def knows_the_others() -> bool:
            return await servers.member_names(new) == ["pd0", "pd1", "pd2", "pd9"]

        await until_async(knows_the_others, "the new member lists the others")

    on_virtual_pds(tmp_path, steps)


def test_a_leader_that_dies_while_it_removes_a_member(tmp_path: Path) -> None:
    async def steps(servers: VirtualPds) -> None:
        leader = await servers.wait_for_leader()
        gone, other = (place for place in range(3) if place != leader)

        async def remove(through: int) -> int | None:
            """The status, or None if the connection broke."""
            try:
                return (await servers.send(through, "DELETE", f"{V1}/members/name/{servers.names[gone]}"))[0]
            except (OSError, http.client.HTTPException):
                return None

        asking = asyncio.create_task(remove(leader))
        await asyncio.sleep(0.002)  # the request has arrived, and is not answered yet
        await servers.kill(leader)
        assert await asking is None
        await servers.start(leader)
        await servers.wait_for_leader(leader, other)

        async def is_removed() -> bool:
            return await remove(other) in (200, 404)

        await until_async(is_removed, "the member is removed")
        await servers.wait_until_healthy(leader, other)

    on_virtual_pds(tmp_path, steps)
