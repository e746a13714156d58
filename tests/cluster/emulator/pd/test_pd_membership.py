"""Tests PD processes joining a running cluster, including the exit code and message when a join is rejected."""

from __future__ import annotations

import shutil

from tests.support.pd_processes import PdProcesses
from tests.support.waiting import until

V1 = "/pd/api/v1"


def is_healthy(servers: PdProcesses, *places: int) -> bool:
    names = {servers.names[place] for place in places}
    answer = servers.ask(places[0], f"{V1}/health")
    return bool(answer) and {each["name"] for each in answer if each["health"]} == names


def test_a_member_joins_is_killed_leaves_and_comes_as_a_new_one(servers: PdProcesses) -> None:
    until(servers.are_introduced, "all members know one another")
    new = servers.add("pd9")
    servers.start(new)
    until(lambda: is_healthy(servers, 0, 1, 2, new), "four members are healthy")
    until(
        lambda: servers.ask(new, f"{V1}/members") == servers.ask(0, f"{V1}/members") is not None,
        "the member lists match",
    )
    assert servers.send(0, "POST", f"{V1}/leader/transfer/pd9")[0] == 200
    until(lambda: servers.leader() == new, "the newcomer leads")
    servers.kill(new)
    until(lambda: servers.leader(0, 1, 2) is not None, "the first three have a leader")
    servers.start(new)  # with its old flags and data
    until(lambda: is_healthy(servers, 0, 1, 2, new), "the member is healthy again")
    # A member with a duplicate name or with lost data is rejected.
    code, text = servers.run_to_its_end(new, data_dir=str(servers.home / "other"), client_urls="http://127.0.0.1:1")
    assert (code, "missing data or join a duplicated pd" in text) == (1, True), text
    servers.kill(new)
    assert servers.send(0, "DELETE", f"{V1}/members/name/pd9") == (200, "removed, pd: pd9")
    shutil.rmtree(servers.home / "pd9")
    servers.start(new)
    until(lambda: is_healthy(servers, 0, 1, 2, new), "the member has rejoined")
    servers.kill(0, 1, 2, new)
    servers.start()
    until(lambda: servers.leader() is not None, "the restarted members have a leader")
    assert len(servers.member_names(new)) == 4


def test_rejected_joins(servers: PdProcesses) -> None:
    new = servers.add("pd9")
    own = f"http://127.0.0.1:{servers.client_ports[new]}"
    code, text = servers.run_to_its_end(new, join=own)
    assert (code, "join self is forbidden" in text) == (1, True), text
    code, text = servers.run_to_its_end(new, initial_cluster="pd9=http://127.0.0.1:1")
    assert (code, "can not be provided at the same time" in text) == (2, True), text
    gone = next(place for place in range(3) if place != servers.wait_for_leader())
    left = [place for place in range(3) if place != gone]
    servers.kill(gone)
    until(lambda: is_healthy(servers, *left), "the others notice that one is gone")
    code, text = servers.run_to_its_end(new)
    assert (code, "unhealthy cluster" in text) == (1, True), text
