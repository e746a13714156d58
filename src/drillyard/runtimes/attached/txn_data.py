"""Track whether a cluster has transactional data on API version 1, where raw keys must not be written beside it."""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence
from contextlib import closing

from drillyard.clients.calls import Dial
from drillyard.clients.txn_search import TxnSearch, TxnSearchClient
from drillyard.runtimes.attached.plans import KnownMember
from drillyard.system import environment

RECHECK_S = 10.0
FIRST_CHECK_S, FIRST_CHECK_REGIONS = 5.0, 1024


class TxnDataTracker:
    """Searches the cluster over and over. The first check tries to reach a result, and each later one takes one step.

    The last conclusive result is kept, so that `watch` can keep writing through an outage to measure it.
    """

    def __init__(self) -> None:
        self.is_present: bool | None = None
        self._search = TxnSearch()
        self._checked_at = -math.inf

    @property
    def is_due(self) -> bool:
        return not self.is_present and environment.monotonic() - self._checked_at >= RECHECK_S

    async def check(self, pds: Sequence[str], cluster_id: int, members: Iterable[KnownMember], dial: Dial) -> None:
        search = self._search
        ends_at = environment.monotonic() + (FIRST_CHECK_S if self._checked_at == -math.inf else 0.0)
        with closing(TxnSearchClient(pds, cluster_id, (member.addresses for member in members), dial)) as client:
            await search.step(client, may_retry=self.is_present is None)
            while (
                search.can_conclude
                and search.listed_regions < FIRST_CHECK_REGIONS
                and environment.monotonic() < ends_at
            ):
                await search.step(client)
        if search.is_present is not None:
            self.is_present = search.is_present
        if search.is_finished:
            self._search = TxnSearch(was_empty=search.was_empty)
        self._checked_at = environment.monotonic()
