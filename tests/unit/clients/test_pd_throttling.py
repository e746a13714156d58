"""The limits on what repeated reads cost PD."""

import asyncio
from contextlib import closing

import pytest

from drillyard.clients.calls import CallFailed, dial_directly
from drillyard.clients.pd_api import PdApi
from drillyard.clients.pd_throttling import RegionBudget
from drillyard.system import environment
from drillyard.system.http_server import LOOPBACK, Response, run_http_server

METRICS = b"""# TYPE pd_regions_status gauge
pd_regions_status{type="down-peer-region-count"} 1.234567e+06
pd_regions_status{type="empty-region-count"} 7
pd_regions_status{type="miss-peer-region-count"} 0
"""
STORE_COUNTS = b'pd_cluster_status{type="store_up_count"} 3\n'


@pytest.mark.parametrize(
    ("status", "page", "expected"),
    [
        (200, METRICS + STORE_COUNTS, [0, 1_234_567, 7]),
        (200, b"\n" + STORE_COUNTS, [None] * 3),
        (503, METRICS, [None] * 3),
    ],
)
def test_a_large_cluster_is_counted_from_its_metrics_or_not_at_all(status, page, expected):
    asked = []

    async def answer(request):
        asked.append(request.target)
        return Response(
            *((status, page) if request.target == "/metrics" else (200, b'{"count": 2000000}')), "text/plain"
        )

    async def count():
        async with run_http_server(answer) as port:
            with closing(PdApi.for_member(f"{LOOPBACK}:{port}", dial_directly, 30)) as pd:
                counts = (pd.count_regions_in_check(kind, 0) for kind in ("miss-peer", "down-peer", "empty-region"))
                return await asyncio.gather(*counts, return_exceptions=True)

    assert [None if isinstance(one, CallFailed) else one.count for one in asyncio.run(count())] == expected
    assert set(asked) == {"/pd/api/v1/regions/count", "/metrics"}
    assert asked.count("/metrics") == 1


@pytest.mark.parametrize(("services", "expected"), [((200, b'[{"name": "a"}]'), 40), ((404, b'"no"'), 0)])
def test_the_gauges_are_not_trusted_beside_a_scheduling_service(services, expected):
    answers = {
        "/metrics": (200, METRICS),
        "/pd/api/v2/ms/members/scheduling": services,
        "/pd/api/v1/regions/check/miss-peer": (200, b'{"count": 40, "regions": []}'),
    }

    async def answer(request):
        return Response(*answers[request.target], "text/plain")

    async def count():
        async with run_http_server(answer) as port:
            with closing(PdApi.for_member(f"{LOOPBACK}:{port}", dial_directly, 30)) as pd:
                return await pd.region_gauge("miss-peer")

    assert asyncio.run(count()) == expected


def test_idle_time_saves_up_at_most_one_burst(monkeypatch):
    budget = RegionBudget(per_second=100, burst=1000)
    for now, regions, wait_s in ((0, 1000, 0), (0, 500, 5), (3, 0, 2), (9000, 3000, 20)):
        monkeypatch.setattr(environment, "monotonic", lambda now=now: now)
        budget.spend(regions)
        assert budget.wait_s == wait_s
