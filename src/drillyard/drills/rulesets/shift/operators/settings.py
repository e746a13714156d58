"""How the expert finds and corrects the settings in which one store differs from the others."""

from __future__ import annotations

from typing import Any

from drillyard.drills.rulesets.shift.clusters import CACHE, HEARTBEAT, NEEDS_RESTART
from drillyard.drills.rulesets.shift.operators.desk import Desk

Settings = dict[str, Any]


async def read_file(desk: Desk, store: str) -> Settings | None:
    file: Settings | None = await desk.call("host", member=store, show="config")
    return file


async def correct_file(desk: Desk, store: str) -> Settings:
    """Make the store's file like the others. Return the corrected settings, with None for those that were removed."""
    if (file := await read_file(desk, store)) is None:
        return {}
    wrong = await _find_unusual(desk, store, file)
    for setting, value in wrong.items():
        await desk.call(
            "edit_config", member=store, setting=setting, **({} if value is None else {"value": str(value)})
        )
    return wrong


async def correct_running_store(desk: Desk, store: str) -> bool:
    """Correct the store's file, and make the corrections take effect. Return True if there were any."""
    wrong = await correct_file(desk, store)
    if any(setting in wrong for setting in (*NEEDS_RESTART, HEARTBEAT)):
        await desk.call("service", member=store, command="restart")
        return True
    for setting, value in wrong.items():
        await desk.set_online(store, setting, str(value))
    return bool(wrong)


async def _find_unusual(desk: Desk, store: str, file: Settings) -> Settings:
    """Until the usual settings are known, ask other stores until two agree on each value."""

    def differences(usual: Settings) -> Settings:
        names = sorted((file.keys() | usual.keys()) - {CACHE, *desk.requested_settings})
        return {name: usual.get(name) for name in names if file.get(name) != usual.get(name)}

    files, others = [file], (f"tikv{number}" for number in range(4) if f"tikv{number}" != store)
    while not desk.usual_settings and (other := next(others, None)):
        files += filter(None, [await read_file(desk, other)])
        values = {name: [one.get(name) for one in files] for one in files for name in one}
        usual = {name: max(seen, key=seen.count) for name, seen in values.items()}
        if all(seen.count(usual[name]) > 1 for name, seen in values.items() if name != CACHE):
            desk.usual_settings = {name: value for name, value in usual.items() if value is not None}
    return differences(desk.usual_settings or file)


async def resize_cache(desk: Desk, store: str, size: str) -> None:
    await desk.set_online(store, CACHE, size)
    await desk.call("edit_config", member=store, setting=CACHE, value=size)


def safe_cache_size(limit_bytes: int) -> str:
    return f"{limit_bytes // 2 >> 20}MiB"
