"""The expert's regular look at the stores' memory."""

from __future__ import annotations

from drillyard.drills.rulesets.shift.clusters import CACHE
from drillyard.drills.rulesets.shift.operators import settings
from drillyard.drills.rulesets.shift.operators.desk import Desk, Duty
from drillyard.inputs.quantities import parse_bytes

EVERY_S = 100
SAFE_CACHE_SHARE = 0.75  # of the memory limit


async def watch_memory(desk: Desk) -> Duty:
    checked = set[str]()
    while True:
        yield EVERY_S
        sizes = {name: values[-1] for name, values in (await desk.metric("block_cache_size_bytes", 30)).items()}
        usual = sorted(sizes.values())[len(sizes) // 2] if sizes else 0
        for store in (name for name, size in sizes.items() if size > max(1.2 * usual, 1.4e9) and name not in checked):
            if (capacity := await desk.running_setting(store, CACHE)) and (limit := await memory_limit(desk, store)):
                checked.add(store)
                if parse_bytes(capacity) > SAFE_CACHE_SHARE * limit:
                    await settings.resize_cache(desk, store, settings.safe_cache_size(limit))


async def memory_limit(desk: Desk, store: str) -> int | None:
    limit: int | None = (await desk.call("host", member=store) or {}).get("memory_limit_bytes")
    return limit
