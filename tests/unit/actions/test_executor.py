"""Tests for the action executor: validation, approval policies, cost prediction, recording and undo."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from drillyard.actions.executor import ActionExecutor
from drillyard.actions.requests import ActionResult, Outcome, Policy, Request
from drillyard.actions.table import actions
from tests.support.fake_cluster import FakeCluster, troubled


def call(executor: ActionExecutor, name: str, **arguments: Any) -> ActionResult:
    return asyncio.run(executor.call(name, arguments, "because"))


@pytest.fixture
def cluster() -> FakeCluster:
    return troubled()


@pytest.fixture
def executor(cluster: FakeCluster) -> ActionExecutor:
    return ActionExecutor(cluster)


@pytest.mark.parametrize(
    ("name", "arguments", "asked"),
    [
        ("start", {"member": "tikv1"}, ("start", "tikv1")),
        ("resume", {"member": "pd2"}, ("resume", "pd2")),
        ("transfer-pd-leader", {"member": "pd0"}, ("POST", "/leader/transfer/pd0")),
        (
            "move-leader",
            {"region": "7", "member": "tikv1"},
            ("POST", "/operators", {"name": "transfer-leader", "region_id": 7, "to_store_id": 2}),
        ),
        (
            "evict-leaders",
            {"member": "tikv0"},
            ("POST", "/schedulers", {"name": "evict-leader-scheduler", "store_id": 1}),
        ),
        (
            "set",
            {"setting": "schedule.leader-schedule-limit", "value": "8"},
            ("POST", "/config", {"schedule.leader-schedule-limit": 8}),
        ),
    ],
)
def test_actions_send_expected_requests(
    cluster: FakeCluster, executor: ActionExecutor, name: str, arguments: dict[str, Any], asked: Any
) -> None:
    answer = call(executor, name, **arguments)
    assert (answer.outcome, answer.why) == (Outcome.DONE, "")
    assert cluster.asked == [asked]


def test_read_only_actions(executor: ActionExecutor) -> None:
    found = call(executor, "members").value
    assert found["members"][3] == {"name": "tikv0", "role": "tikv", "state": "running", "store_id": 1}
    assert found["must_not_fail"] == ["pd0", "pd1", "tikv0", "tikv2"]
    assert call(executor, "logs", member="tikv1").value == ["tikv1 50"]
    assert call(executor, "metrics", member="tikv0", match="raft").value == ["raft_x 1"]


@pytest.mark.parametrize(
    ("name", "arguments", "why"),
    [
        ("fly", {}, "unknown action 'fly'"),
        ("regions", {"limit": 0}, "limit must be 1 or more"),
        ("regions", {"limit": True}, "limit must be a whole number"),
        ("regions", {"limit": 10**30}, "limit must be a whole number"),
        ("locks", {"older_s": "nan"}, "older_s: 'nan' is not a duration"),
        ("end-transactions", {"older_s": 4.5}, "may be alive"),
        ("add-scheduler", {"scheduler": "x" * 1001}, "more than 1000 characters"),
        ("add-scheduler", {"scheduler": chr(0xD800)}, "scheduler must be a printable string"),
        ("transfer-pd-leader", {"member": "tikv0"}, "use one of: pd0, pd1, pd2"),
        ("transfer-pd-leader", {"member": "pd2"}, "pd2 is paused"),
        ("start", {}, "start requires the argument 'member'"),
        ("start", {"member": "tikv9"}, "there is no member 'tikv9'"),
        ("start", {"member": "tikv0"}, "tikv0 is running"),
        ("evict-leaders", {"member": "pd0"}, "there is no tikv member 'pd0'; use one of: tikv0"),
        ("start", {"member": "tikv1", "force": 1}, "start has no parameter 'force'"),
        ("regions", {"limit": "many"}, "limit must be a whole number"),
        ("regions", {"limit": float("inf")}, "limit must be a whole number"),
        ("set", {"setting": "pd-server.x", "value": 1}, "not a setting that this action can change"),
        ("undo", {"number": 9}, "you have no action 9 to undo"),
    ],
)
def test_invalid_requests_are_rejected(
    cluster: FakeCluster, executor: ActionExecutor, name: str, arguments: Any, why: str
) -> None:
    answer = call(executor, name, **arguments)
    assert answer.outcome is Outcome.REFUSED
    assert why in answer.why
    assert cluster.asked == []


@pytest.mark.parametrize(
    ("policy", "free", "costly", "final"),
    [
        (Policy.LOOK, Outcome.REFUSED, Outcome.REFUSED, Outcome.REFUSED),
        (Policy.ASK, Outcome.HELD, Outcome.HELD, Outcome.HELD),
        (Policy.SAFE, Outcome.DONE, Outcome.HELD, Outcome.HELD),
        (Policy.ALL, Outcome.DONE, Outcome.DONE, Outcome.DONE),
    ],
)
def test_policies(policy: Policy, free: Outcome, costly: Outcome, final: Outcome) -> None:
    def ask(name: str, member: str) -> Outcome:
        return call(ActionExecutor(troubled(), policy), name, member=member).outcome

    assert ask("start", "tikv1") is free
    assert ask("restart", "pd2") is free  # pd2 is already paused, so clients lose nothing
    assert ask("restart", "tikv0") is costly  # tikv0 is needed for a quorum
    assert ask("remove-store", "tikv1") is final


def test_approver_receives_reason_and_cost(cluster: FakeCluster) -> None:
    asked: list[Request] = []

    async def approve(request: Request) -> bool:
        asked.append(request)
        return True

    assert call(ActionExecutor(cluster, Policy.SAFE, approve), "restart", member="tikv0").outcome is Outcome.DONE
    assert (asked[0].reason, asked[0].cost.members, asked[0].cost.breaks_quorum) == ("because", ("tikv0",), True)


def test_changes_are_recorded_before_and_after(cluster: FakeCluster) -> None:
    records: list[tuple[str, str]] = []
    executor = ActionExecutor(
        cluster, record=lambda request, answer: records.append((request.name, answer.outcome if answer else ""))
    )
    call(executor, "members")
    call(executor, "start", member="tikv1")
    cluster.fails = "the store does not start"
    cluster.states["tikv1"] = "exited"
    assert call(executor, "start", member="tikv1").why == "the store does not start"
    call(executor, "start", member="tikv0")
    assert records == [("start", ""), ("start", "done"), ("start", ""), ("start", "failed"), ("start", "refused")]


def test_an_operator_undoes_what_it_did(cluster: FakeCluster, executor: ActionExecutor) -> None:
    done = call(executor, "set", setting="schedule.leader-schedule-limit", value="0")
    evicted = call(executor, "evict-leaders", member="tikv0")
    cluster.asked.clear()
    assert call(executor, "undo", number=done.request.number).outcome is Outcome.DONE
    assert call(executor, "undo", number=evicted.request.number).outcome is Outcome.DONE
    assert ("POST", "/config", {"schedule.leader-schedule-limit": 4}) in cluster.asked
    assert cluster.asked[-1] == ("DELETE", "/schedulers/evict-leader-scheduler-1")
    assert call(executor, "undo", number=done.request.number).outcome is Outcome.REFUSED


def test_every_action_has_a_description() -> None:
    for action in actions().values():
        assert action.about.endswith(".")
        assert all(parameter.about for parameter in action.parameters)


def test_prediction_reports_cost_without_acting(cluster: FakeCluster, executor: ActionExecutor) -> None:
    def predict(name: str, **arguments: Any) -> tuple[str, bool, str]:
        found = asyncio.run(executor.predict(name, arguments))
        return found.refusal, found.needs_consent, found.request.cost.text

    assert predict("start", member="tikv1") == ("", False, "No impact on clients is expected.")
    quorum = "tikv0 will be unavailable. The cluster will lose quorum, causing an outage for clients."
    assert predict("restart", member="tikv0") == ("", True, quorum)
    assert predict("restart", member="tikv1")[0] == "tikv1 has exited"
    assert predict("undo", number=1)[0] == "you have no action 1 to undo; actions you can undo: none"
    assert cluster.asked == []
    evicted = call(executor, "evict-leaders", member="tikv0")
    assert asyncio.run(executor.predict("undo", {"number": evicted.request.number})).request.name == "remove-scheduler"
    executor.policy = Policy.LOOK
    assert predict("start", member="tikv1")[0] == "the policy allows no changes"
    assert predict("members") == ("", False, "No impact on clients is expected.")


def cost_of(cluster: FakeCluster, name: str, **arguments: Any) -> tuple[str, ...]:
    found = asyncio.run(ActionExecutor(cluster).predict(name, arguments))
    assert (found.refusal, found.needs_consent) == ("", bool(found.request.cost.warnings))
    return tuple(
        kind
        for kind in ("breaks_quorum", "is_unknown", "lowers_redundancy", "is_final")
        if getattr(found.request.cost, kind)
    )


@pytest.mark.parametrize("name", ["stop", "kill", "pause", "restart"])
def test_taking_member_down_is_free_only_if_quorum_is_safe(name: str) -> None:
    silent = FakeCluster()
    silent.is_pd_silent = True
    for member in ("pd0", "tikv0"):
        assert cost_of(FakeCluster(), name, member=member) == ()
        assert cost_of(troubled(), name, member=member) == ("breaks_quorum",)
        assert cost_of(silent, name, member=member) == ("is_unknown",)


@pytest.mark.parametrize(
    ("name", "arguments", "cost"),
    [
        ("set", {"setting": "replication.max-replicas", "value": "1"}, ("lowers_redundancy",)),
        ("set", {"setting": "replication.max-replicas", "value": 2.0}, ("lowers_redundancy",)),
        ("set", {"setting": "replication.max-replicas", "value": 5}, ()),
        ("set", {"setting": "schedule.replica-schedule-limit", "value": "0"}, ("lowers_redundancy",)),
        ("set", {"setting": "schedule.leader-schedule-limit", "value": "0"}, ()),
        ("scale", {"tikv": 5, "pd": 5}, ()),
        ("scale", {"tikv": 2}, ("lowers_redundancy", "is_final")),
        ("scale", {"pd": 1}, ("lowers_redundancy", "is_final")),
        ("rolling-restart", {}, ()),
        ("end-transactions", {}, ("is_final",)),
        ("add-scheduler", {"scheduler": "random-merge-scheduler"}, ("is_final",)),
    ],
)
def test_costs_on_a_healthy_cluster(name: str, arguments: Any, cost: tuple[str, ...]) -> None:
    assert cost_of(FakeCluster(), name, **arguments) == cost


@pytest.mark.parametrize(
    ("name", "arguments"),
    [
        ("set", {"setting": "replication.max-replicas", "value": 3}),
        ("remove-scheduler", {"scheduler": "any"}),
        ("rolling-restart", {}),
    ],
)
def test_cost_is_unknown_when_pd_is_unresponsive(name: str, arguments: Any) -> None:
    cluster = FakeCluster()
    cluster.is_pd_silent = True
    assert cost_of(cluster, name, **arguments) == ("is_unknown",)


def test_concurrent_actions_cannot_jointly_break_quorum() -> None:
    cluster = FakeCluster()

    async def scenario() -> list[ActionResult]:
        executor = ActionExecutor(cluster)
        return await asyncio.gather(*(executor.call("kill", {"member": one}) for one in ("tikv0", "tikv1")))

    assert [answer.outcome for answer in asyncio.run(scenario())] == [Outcome.DONE, Outcome.HELD]


def test_an_undo_removes_only_what_its_action_added(cluster: FakeCluster, executor: ActionExecutor) -> None:
    def undo(answer: ActionResult) -> ActionResult:
        return call(executor, "undo", number=answer.request.number)

    cluster.schedulers = {"evict-leader-scheduler-1"}
    again, other = (call(executor, "evict-leaders", member=member) for member in ("tikv0", "tikv2"))
    assert [undo(one).outcome for one in (again, other)] == [Outcome.DONE] * 2
    assert cluster.schedulers == {"evict-leader-scheduler-1"}
    cluster.schedulers.add("evict-leader-scheduler-2")
    assert undo(call(executor, "remove-scheduler", scheduler="evict-leader-scheduler")).outcome is Outcome.DONE
    assert cluster.schedulers == {"evict-leader-scheduler-1", "evict-leader-scheduler-2"}


def test_an_undo_leaves_a_later_change_alone(cluster: FakeCluster, executor: ActionExecutor) -> None:
    first, second = (call(executor, "set", setting="schedule.leader-schedule-limit", value=value) for value in (8, 16))
    assert "has since changed again" in call(executor, "undo", number=first.request.number).why
    for answer in (second, first):
        assert call(executor, "undo", number=answer.request.number).outcome is Outcome.DONE
    assert cluster.settings["schedule"]["leader-schedule-limit"] == 4


def test_an_undo_that_failed_can_be_tried_again() -> None:
    cluster = FakeCluster()
    executor = ActionExecutor(cluster)
    number = call(executor, "stop", member="tikv0").request.number
    cluster.fails = "its port is taken"
    assert call(executor, "undo", number=number).outcome is Outcome.FAILED
    cluster.fails = ""
    assert call(executor, "undo", number=number).value == {"state": "running"}


def test_legacy_hands_api_still_works(cluster: FakeCluster, executor: ActionExecutor) -> None:
    async def scenario() -> None:
        assert (await executor.hands.view()).member("tikv1").state == "exited"
        assert await executor.hands.operate("tikv1", "start") == "running"
        assert await executor.hands.pd("GET", "/config") == cluster.settings
        assert await executor.hands.logs("pd0", 5) == ["pd0 5"]
        assert "other 2" in await executor.hands.metrics("pd0")
        assert await executor.hands.old_locks(10) == []

    asyncio.run(scenario())


def test_rolling_restart_is_rejected_while_member_is_down(executor: ActionExecutor) -> None:
    executor.policy = Policy.ALL
    answer = call(executor, "rolling-restart")
    assert (answer.outcome, "is down or paused" in answer.why) == (Outcome.REFUSED, True)


@pytest.mark.parametrize(("value", "needs_consent"), [("2h30m", False), ("100000h", True)])
def test_never_replacing_a_lost_store_needs_consent(executor: ActionExecutor, value: str, needs_consent: bool) -> None:
    predicted = asyncio.run(executor.predict("set", {"setting": "schedule.max-store-down-time", "value": value}))
    assert (predicted.refusal, predicted.needs_consent) == ("", needs_consent)


def test_executor_accepts_legacy_hands_object(executor: ActionExecutor) -> None:
    assert call(ActionExecutor(executor.hands), "members").outcome is Outcome.DONE
