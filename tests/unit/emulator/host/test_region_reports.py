"""Test which regions a store reports to PD, and when."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import Any, cast

from drillyard.emulator.tikv.heartbeats import HeartbeatIntervals, HeartbeatSender


def test_the_parts_of_a_split_are_reported_before_they_have_leaders() -> None:
    """Until they are reported, PD has no region for their keys. Other regions are reported only by their leaders."""
    asked: list[tuple[int, bool]] = []

    def report(region_id: int, *, may_be_candidate: bool) -> None:
        asked.append((region_id, may_be_candidate))

    async def run() -> None:
        splitting = SimpleNamespace()
        engine = SimpleNamespace(store=SimpleNamespace(build_region_report=report))
        parts: list[Any] = [None, engine, splitting, HeartbeatIntervals(), None]
        heartbeats = HeartbeatSender(*parts)
        sending = asyncio.create_task(heartbeats._send_reports(cast(Any, None)))
        splitting.on_led_split({20, 21})
        heartbeats.report_soon({4})
        await asyncio.sleep(0)
        heartbeats.report_soon({20})
        await asyncio.sleep(0)
        sending.cancel()

    asyncio.run(run())
    assert (sorted(asked[:3]), asked[3:]) == ([(4, False), (20, True), (21, True)], [(20, False)])
