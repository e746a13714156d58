"""PD's operator controller: admits scheduling operators, sends their steps and records their outcomes.

A region has at most one running operator, which only an operator of higher priority can replace. A new operator must
match the region's current epoch and fit the store limits. A store limit is a token bucket that caps how many peers a
store may add or remove per minute. Empty regions cost no tokens, and admin operators bypass the limits.

The current step is sent on every region heartbeat, and otherwise every few seconds, until the region reports that the
step is done. An operator ends when all its steps are done, when it times out, when the region changes in a way that
its steps do not explain, or when a step becomes impossible. The history keeps the operators from the last ten
minutes, up to 10,000, and always keeps the latest 100.

This module does not decide where peers should go.
"""

from __future__ import annotations

import math
from collections import Counter, deque

from msgspec import Struct, field

from drillyard.emulator.placement.cluster_view import ClusterView, RegionView, StoreView
from drillyard.emulator.placement.operators import (
    CancelReason,
    OperatorKind,
    OperatorPriority,
    OperatorState,
    PlacementOperator,
)
from drillyard.emulator.placement.steps import (
    ADD_PEER,
    COST,
    REMOVE_PEER,
    SECOND_NS,
    OperatorInfluence,
    OperatorStep,
    StoreChange,
)
from drillyard.wire import pdpb

FAST_PUSH_NS = 2 * SECOND_NS
SLOW_PUSH_NS = 5 * SECOND_NS
RECORDS_KEPT = 100
RECORD_RETENTION_NS = 600 * SECOND_NS
UNLIMITED = 1e8
# Store heartbeats take a while to reflect a change. So if a scheduling operator takes less than this time, its effect
# is still added to the store scores for the same period after it finishes.
RECENTLY_FINISHED_NS = 10 * SECOND_NS


class StoreTokenBucket(Struct):
    """Token bucket for a store's add-peer or remove-peer limit.

    The bucket starts full. Its capacity is one second's worth of tokens, but at least enough for one move.
    """

    limit: float  # peers per minute
    level: float = math.inf
    at_ns: int = 0

    def refill(self, now_ns: int) -> float:
        rate = self.limit / 60 * COST
        self.level = min(max(COST, rate), self.level + rate * max(0, now_ns - self.at_ns) / SECOND_NS)
        self.at_ns = now_ns
        return math.inf if self.limit >= UNLIMITED else self.level


class StoreLimits:
    """The add-peer and remove-peer token buckets of all stores.

    Like PD, this applies a changed limit lazily: when a scheduling operator that involves the store is admitted or
    succeeds. A store with an empty bucket is not chosen for a move, so it may have to refill at its old rate first.
    """

    def __init__(self) -> None:
        self._buckets: dict[tuple[int, str], StoreTokenBucket] = {}

    def apply_limit(self, store: StoreView, kind: str) -> None:
        """Give the store a new, full bucket if its configured limit has changed."""
        limit = store.add_limit if kind == ADD_PEER else store.remove_limit
        bucket = self._buckets.get((store.id, kind))
        if bucket is None or bucket.limit != limit:
            self._buckets[store.id, kind] = StoreTokenBucket(limit)

    def allows(self, store: StoreView, kind: str, cost: int, now_ns: int) -> bool:
        bucket = self._buckets.get((store.id, kind))
        return bucket is None or bucket.refill(now_ns) >= cost

    def take_tokens(self, store: StoreView, kind: str, cost: int, now_ns: int) -> None:
        """Take `cost` tokens from the store's bucket, or none if it has too few.

        The bucket therefore never goes negative, even when an urgent scheduling operator bypasses the limit.
        """
        bucket = self._buckets.get((store.id, kind))
        if bucket is not None and bucket.refill(now_ns) >= cost:
            bucket.level = max(0.0, bucket.level - cost)


class StepDispatch(Struct, frozen=True):
    """An operator step to send to a region's leader."""

    region: RegionView
    step: OperatorStep
    order: pdpb.RegionHeartbeatResponse | None
    source: str


class OperatorChanges(Struct):
    """The controller's pending output: steps to send, and started or ended operators to log."""

    dispatches: list[StepDispatch] = field(default_factory=list)
    added: list[PlacementOperator] = field(default_factory=list)
    ended: list[PlacementOperator] = field(default_factory=list)


class OperatorController:
    def __init__(self) -> None:
        self.running: dict[int, PlacementOperator] = {}
        self.records: deque[PlacementOperator] = deque()
        self.limits = StoreLimits()
        self._counts: Counter[OperatorKind] = Counter()
        self._changes = OperatorChanges()
        self._recently_finished: deque[tuple[int, OperatorInfluence]] = deque()

    def take_changes(self) -> OperatorChanges:
        taken, self._changes = self._changes, OperatorChanges()
        return taken

    def count_running(self, kind: OperatorKind) -> int:
        """Return how many running scheduling operators count towards the concurrency limit for `kind`."""
        return self._counts[kind]

    def latest_operator(self, region_id: int, now_ns: int) -> PlacementOperator | None:
        """Return the region's running scheduling operator or, if none is running, the last one that ended."""
        if (running := self.running.get(region_id)) is not None:
            return running
        self._prune_records(now_ns)
        return next((operator for operator in reversed(self.records) if operator.region_id == region_id), None)

    # ---- admitting operators ----

    def add(self, cluster_view: ClusterView, *operators: PlacementOperator) -> bool:
        """Start all the scheduling operators and return True. If any is rejected, cancel them all and return False."""
        now_ns = cluster_view.now_ns
        for operator in operators:
            operator.created_ns = operator.created_ns or now_ns
        reason = self._rejection_reason(cluster_view, operators)
        if reason:
            for operator in operators:
                self._end_operator(operator, OperatorState.CANCELED, reason, now_ns)
            return False
        for operator in operators:
            self._start(operator, cluster_view)
        return True

    def _rejection_reason(self, cluster_view: ClusterView, operators: tuple[PlacementOperator, ...]) -> str:
        if not self._fits_limits(cluster_view, operators):
            return CancelReason.EXCEED_STORE_LIMIT
        for operator in operators:
            region = cluster_view.region(operator.region_id)
            if region is None:
                return CancelReason.REGION_NOT_FOUND
            if region.epoch != operator.epoch:
                return CancelReason.EPOCH_NOT_MATCH
            running = self.running.get(operator.region_id)
            if running is not None and operator.level <= running.level:
                return CancelReason.ALREADY_EXIST
        return ""

    def _fits_limits(self, cluster_view: ClusterView, operators: tuple[PlacementOperator, ...]) -> bool:
        if operators[0].level is OperatorPriority.URGENT:
            return True
        for store_id, change in self._store_costs(cluster_view, operators).items():
            store = cluster_view.store(store_id)
            for kind, cost in change.costs.items() if store is not None else ():
                assert store is not None
                self.limits.apply_limit(store, kind)
                if not self.limits.allows(store, kind, cost, cluster_view.now_ns):
                    return False
        return True

    def _store_costs(
        self, cluster_view: ClusterView, operators: tuple[PlacementOperator, ...]
    ) -> dict[int, StoreChange]:
        influence = OperatorInfluence()
        for operator in operators:
            if (region := cluster_view.region(operator.region_id)) is not None:
                operator.add_total_influence(influence, region)
        return influence.stores

    def _start(self, operator: PlacementOperator, cluster_view: ClusterView) -> None:
        now_ns = cluster_view.now_ns
        if (former := self.running.get(operator.region_id)) is not None:
            self._remove(former, OperatorState.REPLACED, "", now_ns)
        operator.status, operator.started_ns = OperatorState.STARTED, now_ns
        self.running[operator.region_id] = operator
        self._counts[operator.counted_as] += 1
        self._changes.added.append(operator)
        for store_id, change in self._store_costs(cluster_view, (operator,)).items():
            store = cluster_view.store(store_id)
            for kind, cost in change.costs.items() if store is not None else ():
                assert store is not None
                self.limits.take_tokens(store, kind, cost, now_ns)
        if (region := cluster_view.region(operator.region_id)) is not None:
            self.dispatch(region, cluster_view, "create")

    # ---- steps ----

    def dispatch(self, region: RegionView, cluster_view: ClusterView, source: str) -> None:
        """Update the progress of the region's scheduling operator, then send the current step or end the operator."""
        operator = self.running.get(region.id)
        if operator is None:
            return
        now_ns = cluster_view.now_ns
        step = operator.advance(region, now_ns)
        if step is None:
            self._finish(operator, region, cluster_view)
        elif operator.has_timed_out(now_ns):
            self._remove(operator, OperatorState.TIMEOUT, CancelReason.TIMEOUT, now_ns)
        elif reason := self._stale_reason(operator, step, region, cluster_view):
            self._remove(operator, OperatorState.CANCELED, reason, now_ns)
        else:
            operator.next_push_ns = now_ns + (FAST_PUSH_NS if step.is_brisk else SLOW_PUSH_NS)
            self._changes.dispatches.append(StepDispatch(region, step, step.build_command(region), source))

    def _stale_reason(
        self, operator: PlacementOperator, step: OperatorStep, region: RegionView, cluster_view: ClusterView
    ) -> str:
        if step.failure_reason(region, cluster_view.stores):
            return CancelReason.STALE_STATUS
        if operator.is_merge and region.epoch[0] > operator.epoch[0]:
            return CancelReason.EPOCH_NOT_MATCH  # the key range has changed since the merge was planned
        if region.epoch[1] - operator.epoch[1] > operator.conf_ver_delta(region):
            return CancelReason.EPOCH_NOT_MATCH
        return ""

    def resend_due_steps(self, cluster_view: ClusterView) -> None:
        """Resend the steps that are due, and end operators that have timed out or whose region no longer exists."""
        for operator in list(self.running.values()):
            if self.running.get(operator.region_id) is not operator:
                continue  # a merge has two operators, and cancelling the first also cancelled this one
            region = cluster_view.region(operator.region_id)
            if region is None:
                if cluster_view.is_gone(operator.region_id):
                    self._cancel_for_missing_region(operator, cluster_view.now_ns)
                elif operator.has_timed_out(cluster_view.now_ns):
                    self._remove(operator, OperatorState.TIMEOUT, CancelReason.TIMEOUT, cluster_view.now_ns)
            elif cluster_view.now_ns >= operator.next_push_ns:
                self.dispatch(region, cluster_view, "active push")

    def _cancel_for_missing_region(self, operator: PlacementOperator, now_ns: int) -> None:
        """Cancel an operator whose region no longer exists.

        A successful merge removes its source region, so the target region's operator is left running to report the
        result.
        """
        self._remove(
            operator, OperatorState.CANCELED, CancelReason.REGION_NOT_FOUND, now_ns, spares_related=operator.is_merge
        )

    # ---- ending operators ----

    def cancel(self, region_id: int, reason: str, now_ns: int) -> bool:
        operator = self.running.get(region_id)
        if operator is None:
            return False
        self._remove(operator, OperatorState.CANCELED, reason, now_ns)
        return True

    def cancel_all(self, reason: str, now_ns: int) -> None:
        for region_id in list(self.running):
            self.cancel(region_id, reason, now_ns)

    def _finish(self, operator: PlacementOperator, region: RegionView, cluster_view: ClusterView) -> None:
        now_ns, influence = cluster_view.now_ns, OperatorInfluence()
        operator.add_total_influence(influence, region)
        for store in filter(None, map(cluster_view.store, influence.stores)):
            self.limits.apply_limit(store, ADD_PEER)
            self.limits.apply_limit(store, REMOVE_PEER)
        if now_ns - operator.started_ns < RECENTLY_FINISHED_NS:
            self._recently_finished.append((now_ns, influence))
        self._prune_recently_finished(now_ns)
        self._remove(operator, OperatorState.SUCCESS, "", now_ns)

    def _remove(
        self,
        operator: PlacementOperator,
        status: OperatorState,
        reason: str,
        now_ns: int,
        *,
        spares_related: bool = False,
    ) -> None:
        self._remove_from_running(operator)
        self._end_operator(operator, status, reason, now_ns)
        related = self.running.get(operator.related) if operator.is_merge and not spares_related else None
        if related is not None and related.related == operator.region_id:
            self._remove_from_running(related)
            self._end_operator(related, OperatorState.CANCELED, CancelReason.RELATED_MERGE_REGION, now_ns)

    def _remove_from_running(self, operator: PlacementOperator) -> None:
        del self.running[operator.region_id]
        self._counts[operator.counted_as] -= 1

    def _end_operator(self, operator: PlacementOperator, status: OperatorState, reason: str, now_ns: int) -> None:
        operator.status, operator.reason, operator.ended_ns = status, reason, now_ns
        self.records.append(operator)
        self._changes.ended.append(operator)
        self._prune_records(now_ns)

    def _prune_records(self, now_ns: int) -> None:
        while len(self.records) > RECORDS_KEPT and now_ns - self.records[0].ended_ns > RECORD_RETENTION_NS:
            self.records.popleft()
        while len(self.records) > 100 * RECORDS_KEPT:
            self.records.popleft()

    # ---- influence ----

    def influence(self, cluster_view: ClusterView, *, with_done: bool = False) -> OperatorInfluence:
        """Return the changes that running scheduling operators have yet to make to each store.

        With `with_done`, also include recently finished operators, because the store scores may not reflect their
        changes yet.
        """
        influence = OperatorInfluence()
        for operator in self.running.values():
            if (region := cluster_view.region(operator.region_id)) is not None:
                operator.add_remaining_influence(influence, region)
        self._prune_recently_finished(cluster_view.now_ns)
        for _, done in self._recently_finished if with_done else ():
            for store_id, change in done.stores.items():
                total = influence.for_store(store_id)
                total.regions += change.regions
                total.region_size += change.region_size
        return influence

    def _prune_recently_finished(self, now_ns: int) -> None:
        while self._recently_finished and now_ns - self._recently_finished[0][0] > RECENTLY_FINISHED_NS:
            self._recently_finished.popleft()
