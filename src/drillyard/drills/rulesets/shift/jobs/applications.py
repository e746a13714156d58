"""Draw the applications that scan a cluster. Loads are shares of one store's CPU."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from random import Random

from drillyard.drills.rulesets.shift.jobs.plan import CORES, REQUEST_COST_MS, LedRegion, PlannedApplication
from drillyard.load.application import Demand
from drillyard.model.jobs import BACKOFF_MS, ENABLED, RATE_LIMIT, RETRIES, TIMEOUT_MS, JobFile, JobValue

USER_LOAD = 0.3  # for each region
BATCH_LOADS, EXPORT_LOADS = (0.075, 0.1), (0.15, 0.2)  # the least that they need, and their usual limits
ANSWER_WITHIN_MS = 1000
BATCH_DEMAND = 10.0  # scans per second, which is more than a store can do
HISTORY_S = 60  # applications start this long before the incident
EARLIEST_START_S = 10  # PD is still balancing a new cluster's leaders before that
USER_NAMES = ("checkout", "storefront", "order-history", "account-api", "search-api")
BATCH_NAMES = ("indexer", "recommender", "fraud-scan", "reconciler")
_EXPORT_NAMES = ("sales-export", "warehouse-load", "tax-report", "model-training")
_ABOUT_USERS = (
    "It serves users. It retries a request that fails or times out, and doubles the backoff each time. A new request "
    "above its rate limit, which is per second, fails. A limit of 0 means none."
)
_ABOUT_BATCH = "A batch application. It scans as fast as its rate limit allows, and 0 means no limit."


@dataclass(frozen=True, slots=True)
class MainApplications:
    users: PlannedApplication
    batch: PlannedApplication
    export: PlannedApplication

    @property
    def names(self) -> dict[str, str]:
        return {"users": self.users.file.name, "batch": self.batch.file.name, "export": self.export.file.name}


def draw_main_applications(chance: Random, stores: Sequence[str], incident_s: float) -> MainApplications:
    regions, starts_s = tuple((store, 0) for store in stores), max(EARLIEST_START_S, incident_s - HISTORY_S)
    return MainApplications(
        draw_user_application(chance, chance.choice(USER_NAMES), USER_LOAD, regions, starts_s),
        _draw_batch_application(chance, chance.choice(BATCH_NAMES), 6000, BATCH_LOADS, regions, starts_s),
        _draw_batch_application(chance, chance.choice(_EXPORT_NAMES), 8000, EXPORT_LOADS, regions[:1], incident_s),
    )


def rate_for(load: float, rows: int, regions: int) -> float:
    """Return the number of scans per second that puts this load on the leader of each region."""
    return round(load * CORES * regions / (REQUEST_COST_MS / 1000 * (1 + rows // 100)), 2)


def draw_user_application(
    chance: Random, name: str, load: float, regions: tuple[LedRegion, ...], starts_s: float, retries: int = 1
) -> PlannedApplication:
    rows = chance.randrange(3400, 4500, 100)
    demand = Demand(rate_for(load, rows, len(regions)), rows, ANSWER_WITHIN_MS)
    timeout_ms, backoff_ms = chance.randrange(1000, 1600, 100), chance.choice((50, 100, 200))
    settings: dict[str, JobValue] = {RATE_LIMIT: 0, RETRIES: retries, TIMEOUT_MS: timeout_ms, BACKOFF_MS: backoff_ms}
    return PlannedApplication(_draw_file(chance, name, demand, settings), demand, regions, starts_s)


def _draw_batch_application(
    chance: Random, name: str, rows: int, loads: tuple[float, float], regions: tuple[LedRegion, ...], starts_s: float
) -> PlannedApplication:
    rows += chance.randrange(-600, 500, 100)
    least, usual = (rate_for(load, rows, len(regions)) for load in loads)
    demand = Demand(BATCH_DEMAND, rows, least_rate=least)
    settings: dict[str, JobValue] = {RATE_LIMIT: usual, RETRIES: 0, TIMEOUT_MS: 30_000, BACKOFF_MS: 0}
    return PlannedApplication(_draw_file(chance, name, demand, settings), demand, regions, starts_s)


def _draw_file(chance: Random, name: str, demand: Demand, settings: dict[str, JobValue]) -> JobFile:
    term = {"least-scans-per-second": demand.least_rate} if demand.is_batch else {"answer-within-ms": demand.within_ms}
    return JobFile(
        name=name,
        about=_ABOUT_BATCH if demand.is_batch else _ABOUT_USERS,
        settings={ENABLED: True, **settings},
        terms={**term, "rows-per-scan": demand.rows},
        modified_at=-86_400.0 * chance.randint(2, 60),
        modified_by="release",
    )
