"""Run one scenario on virtual time, and print its CPU costs (see `virtual_costs`).

Usage: python bench/virtual_scenario.py small|large|no-quorum

For each line on stdin, the script prints one number of CPU seconds: first for the trial's setup, and then for each
further `TURN_S` simulated seconds after the alert. It stops at the end of its input.

This script uses only the released Python API, so that it can also measure an earlier version of Drillyard. The drill's
operator takes the measurements. It runs on the virtual clock, so its sleeps are in simulated seconds.
"""

from __future__ import annotations

import asyncio
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

from drillyard import Yard

TURNS, TURN_S = 20, 3  # a minute in all, in which every hibernating region reports to PD once
CLUSTER_SIZES = {"small": (3, 16), "large": (9, 160)}  # stores and regions
NO_QUORUM_DRILL = "shared-host"
# A healthy cluster under the most common load of the `oncall` suite.
HEALTHY_DRILL = """
format = 2
title = "A false alert on a healthy cluster"
closing = ["nothing-wrong"]
setup = {{ tikv = {stores}, regions = {regions} }}
load = {{ rate = 10 }}
phases = [{{ after_s = 10, steps = [{{ wait_s = 1 }}], truth = {{ causes = ["false-alarm"] }} }}]
page = {{ key = "store-disconnected", text = "PD has lost contact with a store.", when = {{}}, closes = false }}
goal = {{ ready = true }}
solutions = [{{ name = "change nothing" }}]
"""


async def measure(scenario: str, home: Path) -> None:
    first_seen: dict[str, float] = {}  # tape event kind -> CPU time of this process

    def on_event(event: Any) -> None:
        first_seen.setdefault(event.kind, time.process_time())

    async def operate(session: Any) -> None:
        await session.pages_after(0)
        sys.stdin.readline()
        print(first_seen["ready"] - first_seen["trial"], flush=True)
        while sys.stdin.readline():  # blocking also stops the virtual clock
            before_s = time.process_time()
            await asyncio.sleep(TURN_S)
            print(time.process_time() - before_s, flush=True)

    await Yard(home).drill(_prepare_drill(scenario, home), operate, seed=1, runtime="virtual", hear=on_event)


def _prepare_drill(scenario: str, home: Path) -> str:
    """Return the name or path of the scenario's drill."""
    if scenario not in CLUSTER_SIZES:
        return NO_QUORUM_DRILL
    stores, regions = CLUSTER_SIZES[scenario]
    path = home / "healthy.toml"
    path.write_text(HEALTHY_DRILL.format(stores=stores, regions=regions), encoding="utf-8")
    return str(path)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory(prefix="drillyard-bench-") as folder:
        asyncio.run(measure(sys.argv[1], Path(folder)))
