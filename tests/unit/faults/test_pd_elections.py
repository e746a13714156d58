"""What a new leader of PD lists is believed only when it has loaded its schedulers."""

from __future__ import annotations

import asyncio
from itertools import permutations
from typing import Any

import pytest

from drillyard.clients.calls import CallFailed
from drillyard.clients.pd_changes import ListedStore, by_address
from drillyard.clients.pd_elections import EVICTION, evicted_stores, with_leader
from drillyard.system.waiting import Clock

HOT = "balance-hot-region-scheduler"


def evicted(*lists: list[str], is_disabled: bool = False, patience_s: float = 60.0) -> frozenset[int]:
    answers = iter(lists)

    async def get(path: str) -> Any:
        if path == "/config/schedule":
            return {
                "schedulers-v2": [{"type": kind, "disable": is_disabled} for kind in ("hot-region", "evict-leader")]
            }
        return next(answers) if path == "/schedulers" else {"store-id-ranges": {"4": []}}

    return asyncio.run(with_leader(lambda: evicted_stores(get), Clock(), patience_s))


def test_an_empty_or_partial_list_is_asked_for_again() -> None:
    assert evicted([], [HOT], [HOT, EVICTION]) == {4}


def test_a_list_that_stays_empty_is_no_answer() -> None:
    with pytest.raises(CallFailed, match="not loaded"):
        evicted([], patience_s=0.0)


def test_a_pd_may_have_no_schedulers() -> None:
    assert evicted([], is_disabled=True) == frozenset()


def test_the_new_store_at_an_address_is_found_in_any_order() -> None:
    stores = [ListedStore(number, "a:1", state, 0) for number, state in enumerate(("Tombstone", "Offline", "Up"))]
    assert {by_address(order)["a:1"].state for order in permutations(stores)} == {"Up"}
