"""fidelity.toml covers every emulated PD endpoint, and explains each known difference."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any, cast

import pytest

from drillyard.emulator.host.logs import open_log
from drillyard.emulator.host.metrics import Registry
from drillyard.emulator.pd.http import PdHttp
from drillyard.wire import pdpb_late_services, services
from drillyard.wire.method import Method
from tools import fidelity_page, fidelity_table
from tools.fidelity_table import V1, Difference, DifferenceKind, FidelityRequest

TABLE = fidelity_table.read()
LATER_THAN_8_1 = {
    "AdvanceGCSafePoint",
    "AdvanceTxnSafePoint",
    "BatchScanRegions",
    "DeleteGCBarrier",
    "DeleteGlobalGCBarrier",
    "GetAllKeyspacesGCStates",
    "GetGCState",
    "QueryRegion",
    "ReportBuckets",
    "SetGCBarrier",
    "SetGlobalGCBarrier",
}
ASKED = [question for state in TABLE.states for question in state.questions]


@pytest.mark.parametrize(
    ("text", "parts"),
    [
        ("GET ~/stores?state=0", ("", "GET", f"{V1}/stores?state=0", "")),
        ('POST ~/config {"a": 1}', ("", "POST", f"{V1}/config", '{"a": 1}')),
        ("follower GET /health", ("follower", "GET", "/health", "")),
        ("stranger rpc GetStore store_id: 1", ("stranger", "rpc", "GetStore", "store_id: 1")),
    ],
)
def test_a_request_is_one_line(text: str, parts: tuple[str, ...]) -> None:
    question = FidelityRequest.parse(text)
    assert (question.whom, question.method, question.path, question.body) == parts


def test_a_difference_covers_what_it_names() -> None:
    some = Difference("GET ~/x", ("whole",), DifferenceKind.DIFFERENT, "", ("body.regions.*.down",))
    assert some.applies_to("follower GET ~/x", "whole")
    assert not some.applies_to("GET ~/x", "misused")
    assert some.covers("body.regions.3.down.peer")
    assert not some.covers("body.count")


def test_every_emulated_path_is_covered() -> None:
    member = cast(Any, SimpleNamespace())
    router = PdHttp(member, Registry(), 0, open_log(None)).build_router(())
    asked = {(one.method, tuple(one.path.partition("?")[0].split("/"))) for one in ASKED}
    unasked = [
        f"{method} {'/'.join(pattern)}"
        for routes in router._routes.values()
        for method, pattern, _ in routes
        if pattern != ["", "metrics"]  # compared by names of metrics
        and not any(method == verb and _fits(pattern, path) for verb, path in asked)
    ]
    assert unasked == []


def _fits(pattern: tuple[str, ...], path: tuple[str, ...]) -> bool:
    return len(pattern) == len(path) and all(
        wanted == found or wanted.startswith("{") for wanted, found in zip(pattern, path, strict=True)
    )


def test_every_method_of_pd_is_covered() -> None:
    places = (services.PD, pdpb_late_services.LATEPD)
    methods = {name for place in places for name, one in vars(place).items() if isinstance(one, Method)}
    assert methods - {one.path for one in ASKED if one.method == "rpc"} == LATER_THAN_8_1


def test_every_difference_refers_to_a_covered_request() -> None:
    asked = set(fidelity_page.questions(TABLE))
    assert [one.question for one in TABLE.differences if one.question not in asked] == []
    states = {state.name for state in TABLE.states}
    assert {state for one in TABLE.differences for state in one.states} <= states


def test_every_difference_has_its_own_reason() -> None:
    assert [one.question for one in TABLE.differences if len(one.why.split()) < 3] == []
