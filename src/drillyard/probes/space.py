"""Probes each store's free and reserved disk space.

Test writes alone would miss a full store if it leads no regions or still accepts RawKV writes. A store rejects
transactions once its free space falls below the reserved amount. It rejects all writes once its free space falls
below half that amount. A real store reserves at least 5 % of its capacity, unless `storage.reserve-space` is 0.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from functools import partial

from drillyard.clients import response_parsing
from drillyard.clients.http import HttpClient
from drillyard.model.member import DeployedMember
from drillyard.model.observation import (
    EMULATOR_MARK,
    Observation,
    ObservedDiskSpace,
    ObservedStore,
    ObservedStores,
    Probe,
    Reading,
    store_at,
)
from drillyard.model.topology import Role
from drillyard.probes.readings import gather_limited, responsive_members, take_reading

MIN_REAL_RESERVE = 0.05
_AVAILABLE = re.compile(rb'^tikv_store_size_bytes\{type="available"\} (\d+(?:\.\d+)?(?:e\+?\d\d?)?)$', re.MULTILINE)


class SpaceProbe:
    def __init__(self, statuses: Mapping[str, HttpClient], now: Callable[[], float], timeout_s: float) -> None:
        self._statuses = statuses
        self._read = partial(take_reading, now)
        self._timeout_s = timeout_s
        # Caches reserve-space by (member, start time), because the setting only changes on restart.
        self._settings: dict[tuple[str, float], int] = {}

    async def collect_readings(self, seen: Observation) -> list[Reading]:
        listed = seen.cluster_answer(Probe.STORES, ObservedStores) or ObservedStores(())
        asked = []
        for name, member in responsive_members(seen, Role.TIKV).items():
            store = store_at(listed.stores, member.address)
            began_at = (seen.answer(Probe.PROCESS, name, DeployedMember) or member).began_at
            if store is not None and store.capacity:
                asked.append(self._read(name, Probe.SPACE, partial(self._fetch_space, name, began_at, store)))
        return await gather_limited(asked)

    async def _fetch_space(self, name: str, began_at: float, store: ObservedStore) -> ObservedDiskSpace:
        status = self._statuses[name]
        if (name, began_at) not in self._settings:
            config = await status.get_json("/config", timeout_s=self._timeout_s)
            self._settings[name, began_at] = response_parsing.parse_size(
                response_parsing.required_field(config, "storage", "reserve-space")
            )
        reserved = self._settings[name, began_at]
        if reserved and not store.git_hash.startswith(EMULATOR_MARK):
            reserved = max(reserved, int(store.capacity * MIN_REAL_RESERVE))
        space = ObservedDiskSpace(store.available, reserved)
        if not space.is_full:
            return space
        # PD's figure dates from the last heartbeat. Query the store in case space has been freed since.
        own = _AVAILABLE.search((await status.get("/metrics", timeout_s=self._timeout_s)).body)
        return ObservedDiskSpace(int(float(own[1])), reserved) if own else space
