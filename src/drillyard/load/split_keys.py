"""Chooses region split keys that spread a load's keys evenly across regions."""

from __future__ import annotations

from random import Random

from drillyard.load.bank import account_key
from drillyard.load.plan import LoadPlan
from drillyard.load.properties import BANK
from drillyard.load.records import RecordGenerator
from drillyard.wire import keys

SAMPLE = 10_000


def split_keys(plan: LoadPlan, regions: int, *, has_keyspaces: bool = False) -> list[bytes]:
    """Return the keys that split the load's records into `regions` equal parts.

    The keys use PD's encoding for region boundaries. Fewer keys are returned if the load has too few records.
    """
    core, _ = plan.core()
    numbers = range(core.first, core.first + core.count, max(1, core.count // SAMPLE))
    if plan.workload == BANK:
        prefix = b"x\0\0\0" if has_keyspaces else b""
        found = [keys.encode(prefix + account_key(core.table, number)) for number in numbers]
    else:
        records = RecordGenerator(core, Random(0), 0)  # noqa: S311  # only values use it
        found = [records.key(records.record_id(number)) for number in numbers]
        found = [keys.encode(b"r\0\0\0" + key) for key in found] if has_keyspaces else found
    found.sort()
    return sorted({found[len(found) * part // regions] for part in range(1, regions)})
