"""The queries that a survey needs. All of them are read-only."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Mapping, Sequence
from contextlib import suppress
from typing import Any, Protocol, TypeVar

from drillyard.errors import DrillyardError
from drillyard.health.findings.survey import Survey, SurveyedTransaction, TemporarySetting

QUERY_TIMEOUT_S, LONG_TIMEOUT_S = 2.0, 8.0
MALFORMED = (LookupError, TypeError, ValueError, AttributeError)  # what parsing an unexpected response raises

T = TypeVar("T")


class SurveySource(Protocol):
    """Answers the queries, either directly or through an operator's session. A query may raise DrillyardError."""

    def now(self) -> float: ...

    async def pd_get(self, path: str) -> Any: ...

    async def count_regions(self, check: str) -> int: ...

    async def temporary_settings(self) -> Mapping[str, TemporarySetting]: ...

    async def region_label_rules(self) -> Sequence[Mapping[str, Any]]: ...

    async def metrics(self, member: str) -> tuple[str, float | None]:
        """Return the member's metrics in Prometheus' text format, and its clock's offset in seconds if known."""

    async def settings(self, member: str) -> Mapping[str, Any]: ...

    async def round_trips(self, member: str, peers: Sequence[str]) -> Mapping[str, float | None]: ...

    async def timestamps_ahead_s(self, pd_leader: str) -> float | None: ...

    async def transactions(self, suspect_regions: Sequence[int]) -> tuple[SurveyedTransaction, ...]:
        """Return the transactions with old locks. A large cluster is searched only in `suspect_regions`."""

    async def jobs(self) -> Sequence[Mapping[str, Any]]:
        """Return the applications, as the action `clients` lists them."""


def essential_timeout_s(survey: Survey) -> float:
    """Return the timeout for facts that most rules need. It is short if members may be hanging."""
    return LONG_TIMEOUT_S if survey.have_checks_passed else QUERY_TIMEOUT_S


async def or_none(query: Awaitable[T], timeout_s: float = QUERY_TIMEOUT_S) -> T | None:
    """Return the query's result, or None if it fails. One missing fact must not hide the other findings."""
    with suppress(DrillyardError, OSError, *MALFORMED):
        async with asyncio.timeout(timeout_s):
            return await query
    return None
