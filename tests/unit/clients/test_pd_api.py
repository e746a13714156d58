"""Tests for retrying PD requests, and for querying a new PD leader that has not loaded its schedulers yet."""

from __future__ import annotations

import asyncio

import pytest

from drillyard.clients import calls, pd_requests
from drillyard.clients.calls import CallFailed
from drillyard.clients.http import HttpClientResponse
from drillyard.clients.pd_api import EVICTION, PdApi
from drillyard.clients.pd_requests import PdHttpError, PdLeaderTransport, PdRequest, RunningPds
from drillyard.system.waiting import Clock

HOT = "balance-hot-region-scheduler"


def refusal(status, body=b""):
    return PdHttpError("pd", HttpClientResponse(status, body))


def unsent():
    failure = CallFailed(calls.REFUSED, "nothing listens")
    failure.is_sent = False
    return failure


LATE = CallFailed(calls.TIMED_OUT, "no answer")
ELECTION = [refusal(503), refusal(500, b"[PD:apiutil:ErrRedirect]redirect failed"), LATE, unsent()]


@pytest.mark.parametrize(
    ("answers", "options", "asked", "is_answered"),
    [
        ([*ELECTION, "ok"], {}, "abcab", True),
        ([refusal(500, b"scheduler existed"), "ok"], {}, "a", False),
        ([refusal(404), "ok"], {}, "a", False),
        ([CallFailed(calls.MALFORMED, "no JSON"), "ok"], {}, "a", False),
        ([*ELECTION, "ok"], {"can_elect": False}, "abc", False),
        ([*ELECTION, "ok"], {"patience_s": 0.0}, "abc", False),
        ([unsent(), "ok"], {"once": True}, "ab", True),
        ([LATE, "ok"], {"once": True}, "a", False),
    ],
)
def test_retry_policy(monkeypatch, answers, options, asked, is_answered):
    left, addresses = iter(answers), []

    async def send(address, request):
        addresses.append(address)
        if isinstance(answer := next(left), Exception):
            raise answer
        return answer

    async def running():
        return RunningPds(("a", "b", "c"), str, options.get("can_elect", True))

    async def scenario():
        requests = PdLeaderTransport(running, Clock(), options.get("patience_s", 60.0))
        try:
            return await requests.send(PdRequest("POST", "/x", once=options.get("once", False))) == "ok"
        except CallFailed:
            return False

    monkeypatch.setattr(pd_requests, "_send", send)
    assert (asyncio.run(scenario()), "".join(addresses)) == (is_answered, asked)


class NewLeader:
    """A fake PD leader that returns the given scheduler lists in order and then repeats the last list."""

    def __init__(self, *lists, is_disabled=False):
        self.lists, self.is_disabled, self.removals = list(lists), is_disabled, 0

    async def send(self, request):
        if request.method == "DELETE":
            self.removals += 1
            if self.removals == 1:
                raise refusal(404)  # the new leader has not loaded its schedulers yet
            self.lists, self.is_disabled = [[HOT]], True
            return "removed"
        if request.path == "/config/schedule":
            return {
                "schedulers-v2": [
                    {"type": kind, "disable": self.is_disabled} for kind in ("hot-region", "evict-leader")
                ]
            }
        if request.path == "/schedulers":
            return self.lists.pop(0) if len(self.lists) > 1 else self.lists[0]
        return {"store-id-ranges": {"4": []}}


def test_empty_or_partial_scheduler_list_is_retried():
    assert asyncio.run(PdApi(NewLeader([], [HOT], [HOT, EVICTION]), Clock()).is_evicted(4))


def test_scheduler_list_that_never_loads_is_an_error():
    with pytest.raises(CallFailed, match="not loaded"):
        asyncio.run(PdApi(NewLeader([]), Clock(), loading_s=0.0).is_evicted(4))


def test_a_pd_may_have_no_schedulers():
    assert asyncio.run(PdApi(NewLeader([], is_disabled=True), Clock()).schedulers()) == ()


def test_a_removal_is_repeated_until_the_scheduler_is_gone():
    leader = NewLeader([HOT, EVICTION])
    asyncio.run(PdApi(leader, Clock()).stop_evicting_leaders(4))
    assert leader.removals == 2
