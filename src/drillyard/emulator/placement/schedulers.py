"""PD's schedulers, which move leaders and peers to improve the cluster as a whole rather than to repair a region.

A scheduler runs every 10 ms while it finds work, and backs off to every five seconds while it finds none. It does not
run while the number of running scheduling operators of its kind is at the schedule limit.

Balancing is conservative, so that peers and leaders never bounce between two stores. The source's score must exceed
the target's by a margin, which grows with the moves already in flight on either store.

The set of schedulers is replicated in the settings as `scheduler.<name>`. As in the real PD, pauses are known only to
the leader. The real PD's other schedulers can be added but have no effect.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping, Sequence
from enum import Enum
from typing import Any

from msgspec import Struct

from drillyard.emulator.placement.builder import BuildContext, OperatorBuilder
from drillyard.emulator.placement.cluster_view import NEW_CLUSTER_REGIONS, ClusterView, RegionView, StoreView
from drillyard.emulator.placement.controller import OperatorController
from drillyard.emulator.placement.hot_balance import AllowedMoves, HotRegionBalancer
from drillyard.emulator.placement.operators import OperatorBuildError, OperatorKind, OperatorPriority, PlacementOperator
from drillyard.emulator.placement.rule_fit import StoreSelector, is_replicated
from drillyard.emulator.placement.scheduler_settings import LEADER_BATCH, settings_with_defaults
from drillyard.emulator.placement.settings import PlacementSettings
from drillyard.emulator.placement.steps import SECOND_NS, OperatorInfluence
from drillyard.wire import metapb

MIN_INTERVAL_NS = 10**7
MAX_INTERVAL_NS = 5 * SECOND_NS
BACKOFF_FACTOR = 1.3
MAX_CANDIDATE_REGIONS = 10  # maximum number of candidate regions per store
EVICT_BATCH = 3
LEADER_TOLERANCE = 5.0
INFLUENCE_MULTIPLIER = 5  # weight given to moves in flight when balancing regions
SLOW_SCORE, EVICTED_SCORE, RECOVERED_SCORE = 80, 100, 1
STATE_PREFIX = "scheduler."
Json = Any


class SchedulerContext(Struct, frozen=True):
    """The inputs for one scheduler run. `random_below(n)` returns a random integer in [0, n)."""

    cluster_view: ClusterView
    controller: OperatorController
    chooser: StoreSelector
    tools: BuildContext
    random_below: Callable[[int], int]
    flows: HotRegionBalancer
    rejecting: frozenset[int]  # the stores whose labels forbid leaders

    def pick_regions(self, region_ids: Sequence[int]) -> list[RegionView]:
        """Pick up to `MAX_CANDIDATE_REGIONS` regions at random.

        Regions that have a running scheduling operator or are in joint consensus are skipped.
        """
        left = list(region_ids)
        picked: list[RegionView] = []
        while left and len(picked) < MAX_CANDIDATE_REGIONS:
            region_id = left.pop(self.random_below(len(left)))
            region = self.cluster_view.region(region_id)
            if region is not None and region_id not in self.controller.running and not region.is_joint:
                picked.append(region)
        return picked

    def shuffled(self, stores: Sequence[StoreView]) -> list[StoreView]:
        left = list(stores)
        return [left.pop(self.random_below(len(left))) for _ in range(len(left))]

    def can_transfer_leaders_from(self, store: StoreView) -> bool:
        return not store.is_down and not store.is_disconnected and store.id not in self.chooser.unled


class SchedulerStatus(Enum):
    """A scheduler's status, as reported by PD's diagnostic API."""

    DISABLED = "disabled"  # the scheduler does not exist
    PAUSED = "paused"
    PENDING = "pending"  # the schedule limit has been reached
    SCHEDULING = "scheduling"
    NORMAL = "normal"  # the last run found nothing to do


class SchedulerChange(Struct, frozen=True):
    """A scheduler's request to update its own settings, with the message to log."""

    name: str
    args: Mapping[str, Json]
    message: str
    store_id: int


class Scheduler:
    """Base class for schedulers.

    `kind` is the kind of scheduling operator that the scheduler creates, and `limit` names the setting that caps how
    many such operators may run at once.
    """

    limit = "leader_schedule_limit"
    kind = OperatorKind.LEADER

    def __init__(self, name: str, args: Mapping[str, Json]) -> None:
        self.name = name
        self.args = args
        self.interval_ns = MIN_INTERVAL_NS
        self.next_ns = 0
        self.has_run = self.has_scheduled = False  # `has_scheduled` is True if the last run created operators
        # A pending settings update. Once it is replicated, a new instance replaces this scheduler.
        self.change: SchedulerChange | None = None

    @property
    def type(self) -> str:
        return self.name.removesuffix("-scheduler")

    def leader_transfer_blocked_stores(self) -> frozenset[int]:
        """Return the stores that other schedulers must not transfer leaders to or from."""
        return frozenset()

    def is_due(self, context: SchedulerContext) -> bool:
        return context.cluster_view.now_ns >= self.next_ns and self.is_allowed(
            context.cluster_view.placing, context.controller
        )

    def is_allowed(self, placing: PlacementSettings, controller: OperatorController) -> bool:
        """True if the schedule limit leaves room for another scheduling operator of this scheduler's kind."""
        limit: int = getattr(placing, self.limit)
        return controller.count_running(self.kind) < limit

    def run(self, context: SchedulerContext) -> list[PlacementOperator]:
        """Run the scheduler and return the operators that it creates. Back off if there are none."""
        try:
            operators = self.schedule(context)
        except OperatorBuildError:
            operators = []
        self.has_run, self.has_scheduled = True, bool(operators)
        self.interval_ns = (
            MIN_INTERVAL_NS if operators else min(int(self.interval_ns * BACKOFF_FACTOR), MAX_INTERVAL_NS)
        )
        self.next_ns = context.cluster_view.now_ns + self.interval_ns
        return operators

    def schedule(self, context: SchedulerContext) -> list[PlacementOperator]:
        raise NotImplementedError

    def build_leader_transfer(
        self, context: SchedulerContext, region: RegionView, target: int, *others: int, forced: bool = False
    ) -> PlacementOperator:
        builder = OperatorBuilder(self.type, region, context.tools).set_leader(target, *others, is_forced=forced)
        return builder.build(self.kind)

    def build_peer_move(
        self, context: SchedulerContext, region: RegionView, source: int, target: int
    ) -> PlacementOperator:
        peer = region.peer_on(source)
        assert peer is not None
        return (
            OperatorBuilder(self.type, region, context.tools)
            .remove_peer(source)
            .add_peer(target, peer.role)
            .build(self.kind)
        )


# ---- balance ----


class StoreComparison:
    """Compares the balance scores of stores, allowing for a tolerance and for moves in flight."""

    def __init__(self, cluster_view: ClusterView, influence: OperatorInfluence, by_leaders: bool) -> None:
        self.cluster_view = cluster_view
        self.influence = influence
        self.by_leaders = by_leaders
        self.tolerance = self._tolerance()

    def _tolerance(self) -> int:
        settings = self.cluster_view.placing
        ratio = settings.tolerant_size_ratio
        if self.by_leaders and settings.leader_schedule_policy == "count":
            return int(ratio or LEADER_TOLERANCE)
        most = max((store.regions for store in self.cluster_view.stores.values()), default=0)
        return int(self.cluster_view.average_region_size * (ratio or max(1.0, most * 0.005)))

    def score(self, store: StoreView, delta: int | None = None) -> float:
        settings = self.cluster_view.placing
        if self.by_leaders:
            change = self._pending_change(store) if delta is None else delta
            return store.leader_score(settings.leader_schedule_policy, change)
        return store.region_score(settings.low_space_ratio, self._pending_change(store) if delta is None else delta)

    def should_move(self, source: StoreView, target: StoreView) -> bool:
        amplified = 1 if self.by_leaders else INFLUENCE_MULTIPLIER
        leaving = -abs(self._pending_change(source)) * amplified - self.tolerance
        arriving = abs(self._pending_change(target)) * amplified + self.tolerance
        return self.score(source, leaving) > self.score(target, arriving)

    def _pending_change(self, store: StoreView) -> int:
        change = self.influence.stores.get(store.id)
        if change is None:
            return 0
        if not self.by_leaders:
            return change.region_size
        return change.leaders if self.cluster_view.placing.leader_schedule_policy == "count" else change.leader_size


class BalanceLeader(Scheduler):
    def schedule(self, context: SchedulerContext) -> list[PlacementOperator]:
        comparison = StoreComparison(
            context.cluster_view, context.controller.influence(context.cluster_view), by_leaders=True
        )
        made: list[PlacementOperator] = []
        while (
            len(made) < self.args.get("batch", LEADER_BATCH)
            and (operator := self._next_transfer(context, comparison, made)) is not None
        ):
            made.append(operator)
            region = context.cluster_view.region(operator.region_id)
            assert region is not None
            operator.add_total_influence(comparison.influence, region)
        return made

    def _next_transfer(
        self, context: SchedulerContext, scales: StoreComparison, made: list[PlacementOperator]
    ) -> PlacementOperator | None:
        """Build one leader transfer: away from a heavily loaded store if possible, or else to a lightly loaded one."""
        used = {each.region_id for each in made}
        stores = sorted(context.cluster_view.stores.values(), key=scales.score)
        givers = [each for each in reversed(stores) if context.can_transfer_leaders_from(each)]
        takers = [each for each in stores if context.chooser.may_lead(each)]
        if not any(scales.should_move(giver, taker) for giver in givers for taker in takers):
            return None
        for store in givers:
            for region in context.pick_regions(context.cluster_view.leader_region_ids(store.id)):
                if (
                    region.id not in used
                    and (operator := self._transfer_leader_out(context, scales, store, region)) is not None
                ):
                    return operator
        for store in takers:
            for region in context.pick_regions(context.cluster_view.follower_region_ids(store.id)):
                source = context.cluster_view.store(region.leader.store_id)
                if source is None or region.id in used or not self._is_movable(context, region):
                    continue
                if context.can_transfer_leaders_from(source) and scales.should_move(source, store):
                    return self.build_leader_transfer(context, region, store.id)
        return None

    def _transfer_leader_out(
        self, context: SchedulerContext, scales: StoreComparison, source: StoreView, region: RegionView
    ) -> PlacementOperator | None:
        if not self._is_movable(context, region):
            return None
        followers = [context.cluster_view.store(peer.store_id) for peer in region.peers if peer.role == metapb.Voter]
        targets = [store for store in followers if store is not None and store.id != source.id]
        for target in sorted((store for store in targets if context.chooser.may_lead(store)), key=scales.score):
            if scales.should_move(source, target):
                return self.build_leader_transfer(context, region, target.id)
        return None

    def _is_movable(self, context: SchedulerContext, region: RegionView) -> bool:
        return region.is_healthy and not context.cluster_view.is_hot(region.id)


class BalanceRegion(Scheduler):
    limit = "region_schedule_limit"
    kind = OperatorKind.REGION

    def schedule(self, context: SchedulerContext) -> list[PlacementOperator]:
        cluster_view = context.cluster_view
        comparison = StoreComparison(
            cluster_view, context.controller.influence(cluster_view, with_done=True), by_leaders=False
        )
        stores = sorted(cluster_view.stores.values(), key=comparison.score, reverse=True)
        for place, source in enumerate(stores[:-1]):
            if not context.chooser.can_remove_peer_now(source):
                continue
            targets = [store for store in reversed(stores[place + 1 :]) if context.chooser.can_add_peer_now(store)]
            targets = [
                store
                for store in targets
                if context.chooser.can_hold_peers(store) and comparison.should_move(source, store)
            ]
            if targets and (operator := self._move_peer_from(context, source, targets)) is not None:
                return [operator]
        return []

    def _move_peer_from(
        self, context: SchedulerContext, source: StoreView, targets: list[StoreView]
    ) -> PlacementOperator | None:
        """Build a scheduling operator that moves a peer off the store `source`.

        Pending (lagging) peers are tried first, then followers, then leaders.
        """
        cluster_view = context.cluster_view
        pending = [each for each in context.pick_regions(cluster_view.pending_region_ids(source.id)) if not each.down]
        sound = [
            region
            for ids in (cluster_view.follower_region_ids(source.id), cluster_view.leader_region_ids(source.id))
            for region in context.pick_regions(ids)
            if region.is_healthy
        ]
        stuck = set[frozenset[int]]()  # placements that no target suits, which many regions may share
        for region in [*pending, *sound]:
            if (stores := frozenset(region.stores)) in stuck:
                continue
            unused = (store for store in targets if store.id not in stores)
            target = next((one for one in unused if context.chooser.preserves_isolation(region, source, one)), None)
            is_worth_it = region.size > 1 or cluster_view.region_count < NEW_CLUSTER_REGIONS
            if target is None:
                stuck.add(stores)
            elif is_worth_it and not cluster_view.is_hot(region.id) and is_replicated(region, cluster_view):
                return self.build_peer_move(context, region, source.id, target.id)
        return None


class BalanceHotRegion(Scheduler):
    """Balances traffic across stores. Each run picks reads or writes at random, and `hot_balance` plans the move."""

    limit = "hot_region_schedule_limit"
    kind = OperatorKind.HOT_REGION

    def schedule(self, context: SchedulerContext) -> list[PlacementOperator]:
        kinds = ("write", "read")
        move = context.flows.plan_move(
            kinds[context.random_below(2)], context.cluster_view, self._allowed_moves(context)
        )
        if move is None or move.region_id in context.controller.running:
            return []
        region = context.cluster_view.region(move.region_id)
        peer = region.peer_on(move.source) if region is not None else None
        if region is None or peer is None or not region.is_healthy or not is_replicated(region, context.cluster_view):
            return []
        if move.is_transfer:
            name = f"transfer-hot-{move.kind}-leader"
            builder = OperatorBuilder(name, region, context.tools).set_leader(move.target)
        else:
            is_led = move.kind == "read" and region.leader.id == peer.id
            name = f"move-hot-{move.kind}-{'leader' if is_led else 'peer'}"
            builder = (
                OperatorBuilder(name, region, context.tools).remove_peer(move.source).add_peer(move.target, peer.role)
            )
            if is_led:
                builder.set_leader(move.target)
        operator = builder.build(self.kind)
        operator.level = OperatorPriority.HIGH
        context.flows.record_move(move, context.cluster_view.now_ns)
        return [operator]

    def _allowed_moves(self, context: SchedulerContext) -> AllowedMoves:
        chooser = context.chooser

        def may_transfer(region: RegionView, source: StoreView, target: StoreView) -> bool:
            peer = region.voter_on(target.id)
            return peer is not None and region.is_peer_healthy(peer) and chooser.may_lead(target)

        def may_move(region: RegionView, source: StoreView, target: StoreView) -> bool:
            is_free = (
                target.id not in region.stores and chooser.can_hold_peers(target) and chooser.can_add_peer_now(target)
            )
            return is_free and chooser.preserves_isolation(region, source, target)

        return AllowedMoves(may_transfer, may_move)


# ---- evicting and granting leaders ----


def _configured_store_ids(args: Mapping[str, Json]) -> list[int]:
    return sorted(int(each) for each in args.get("store-id-ranges", {}))


def _evict_leaders(
    scheduler: Scheduler, context: SchedulerContext, store_ids: Sequence[int]
) -> list[PlacementOperator]:
    made: dict[int, PlacementOperator] = {}
    for store_id in store_ids:
        regions = context.pick_regions(context.cluster_view.leader_region_ids(store_id))
        for region in [
            *(each for each in regions if each.is_healthy),
            *(each for each in regions if not each.is_healthy),
        ]:
            followers = [peer for peer in region.peers if peer.role == metapb.Voter and peer.store_id != store_id]
            sound = [peer.store_id for peer in followers if region.is_peer_healthy(peer)]
            able = [
                each
                for each in sound
                if (store := context.cluster_view.store(each)) and context.chooser.may_lead(store)
            ]
            if able and region.id not in made and len(made) < EVICT_BATCH:
                operator = scheduler.build_leader_transfer(
                    context, region, able[context.random_below(len(able))], *able
                )
                operator.level = OperatorPriority.URGENT
                made[region.id] = operator
    return list(made.values())


class EvictLeader(Scheduler):
    def leader_transfer_blocked_stores(self) -> frozenset[int]:
        return frozenset(_configured_store_ids(self.args))

    def schedule(self, context: SchedulerContext) -> list[PlacementOperator]:
        return _evict_leaders(self, context, _configured_store_ids(self.args))


class GrantLeader(Scheduler):
    def leader_transfer_blocked_stores(self) -> frozenset[int]:
        return frozenset(_configured_store_ids(self.args))

    def schedule(self, context: SchedulerContext) -> list[PlacementOperator]:
        made: list[PlacementOperator] = []
        for store_id in _configured_store_ids(self.args):
            for region in context.pick_regions(context.cluster_view.follower_region_ids(store_id))[:1]:
                peer = region.peer_on(store_id)
                if peer is not None and region.is_peer_healthy(peer) and peer.role == metapb.Voter:
                    made.append(self.build_leader_transfer(context, region, store_id, forced=True))
        return made


class EvictSlowStore(Scheduler):
    """Evicts leaders from a store whose slow score reaches the maximum while no other store is slow.

    The eviction ends when the score is back at 1 and `recovery-duration` has passed. That duration is measured from
    the first run of this scheduler instance, so it starts again when the PD leader or the scheduler's settings
    change.
    """

    def __init__(self, name: str, args: Mapping[str, Json]) -> None:
        super().__init__(name, args)
        settings = settings_with_defaults(name, args)
        self._evicted: list[int] = settings["evict-stores"]
        self._recovery_ns: int = settings["recovery-duration"] * SECOND_NS
        self._since_ns: int | None = None

    def leader_transfer_blocked_stores(self) -> frozenset[int]:
        return frozenset(self._evicted)

    def is_allowed(self, placing: PlacementSettings, controller: OperatorController) -> bool:
        return not self._evicted or super().is_allowed(placing, controller)

    def schedule(self, context: SchedulerContext) -> list[PlacementOperator]:
        view, scores = context.cluster_view, context.cluster_view.slow_scores
        if not self._evicted:
            slow = [store_id for store_id, score in scores.items() if score >= SLOW_SCORE]
            if len(slow) == 1 and scores[slow[0]] >= EVICTED_SCORE:
                self._propose_evicted_stores(slow, "detected slow store, start to evict leaders", slow[0])
            return []
        if self._since_ns is None:
            self._since_ns = view.now_ns
        store_id, is_due = self._evicted[0], view.now_ns - self._since_ns >= self._recovery_ns
        if view.store(store_id) is None:
            self._propose_evicted_stores([], "slow store has been removed", store_id)
        elif is_due and scores.get(store_id, EVICTED_SCORE) <= RECOVERED_SCORE:
            self._propose_evicted_stores([], "slow store has been recovered", store_id)
        else:
            return _evict_leaders(self, context, self._evicted)
        return []

    def _propose_evicted_stores(self, evicted: list[int], message: str, store_id: int) -> None:
        self.change = SchedulerChange(self.name, {**self.args, "evict-stores": evicted}, message, store_id)


# ---- shuffle and label schedulers ----


class ShuffleLeader(Scheduler):
    def schedule(self, context: SchedulerContext) -> list[PlacementOperator]:
        for store in context.shuffled(
            [each for each in context.cluster_view.stores.values() if context.chooser.may_lead(each)]
        ):
            for region in context.pick_regions(context.cluster_view.follower_region_ids(store.id)):
                if region.is_healthy:
                    return [self.build_leader_transfer(context, region, store.id)]
        return []


class ShuffleRegion(Scheduler):
    limit = "region_schedule_limit"
    kind = OperatorKind.REGION

    def schedule(self, context: SchedulerContext) -> list[PlacementOperator]:
        cluster_view = context.cluster_view
        for source in context.shuffled(
            [store for store in cluster_view.stores.values() if context.chooser.can_remove_peer_now(store)]
        ):
            for region in context.pick_regions(
                [*cluster_view.follower_region_ids(source.id), *cluster_view.leader_region_ids(source.id)]
            ):
                if not region.is_healthy or not is_replicated(region, cluster_view):
                    continue
                for target in context.shuffled(
                    [store for store in cluster_view.stores.values() if store.id not in region.stores]
                ):
                    if context.chooser.can_hold_peers(target) and context.chooser.can_add_peer_now(target):
                        return [self.build_peer_move(context, region, source.id, target.id)]
        return []


class RejectLeader(Scheduler):
    """Moves leaders off the stores whose labels have the property `reject-leader`."""

    def schedule(self, context: SchedulerContext) -> list[PlacementOperator]:
        return _evict_leaders(self, context, sorted(context.rejecting))[:1]


# ---- scheduler registry ----


DEFAULT_SCHEDULERS = (
    "balance-region-scheduler",
    "balance-leader-scheduler",
    "balance-hot-region-scheduler",
    "evict-slow-store-scheduler",
)
SCHEDULER_CLASSES: dict[str, type[Scheduler]] = {
    "balance-region-scheduler": BalanceRegion,
    "balance-leader-scheduler": BalanceLeader,
    "evict-slow-store-scheduler": EvictSlowStore,
    "evict-leader-scheduler": EvictLeader,
    "grant-leader-scheduler": GrantLeader,
    "shuffle-leader-scheduler": ShuffleLeader,
    "shuffle-region-scheduler": ShuffleRegion,
    "label-scheduler": RejectLeader,
    "balance-hot-region-scheduler": BalanceHotRegion,
}


# Real PD schedulers that can be added but have no effect in the emulator.
NO_OP_SCHEDULERS = frozenset(
    (
        "balance-witness-scheduler",
        "transfer-witness-leader-scheduler",
        "evict-slow-trend-scheduler",
        "scatter-range",
        "random-merge-scheduler",
        "shuffle-hot-region-scheduler",
        "split-bucket-scheduler",
        "grant-hot-region-scheduler",
    )
)


def configured_schedulers(settings: Mapping[str, str]) -> dict[str, Json]:
    """Return each configured scheduler's arguments, keyed by name. Default schedulers come before added ones."""
    states: dict[str, Json] = {name: {} for name in DEFAULT_SCHEDULERS}
    for key, text in settings.items():
        if key.startswith(STATE_PREFIX):
            name, args = key.removeprefix(STATE_PREFIX), json.loads(text)
            if args is None:
                states.pop(name, None)
            else:
                states[name] = args
    return states


class SchedulerManager:
    """The PD leader's schedulers, kept in sync with the replicated settings. Pauses are not replicated."""

    def __init__(self) -> None:
        self.all: dict[str, Scheduler] = {}
        self._paused: dict[str, tuple[int, int]] = {}  # scheduler name -> (start, end) of the pause
        self._synced_with: dict[str, str] | None = None
        self._last_settings: dict[str, Json] | None = None
        self._changes: list[SchedulerChange] = []

    def sync_with_settings(self, settings: Mapping[str, str]) -> None:
        if settings == self._synced_with:
            return
        self._synced_with, states = dict(settings), configured_schedulers(settings)
        if states == self._last_settings:
            return
        self._last_settings = states
        former, self.all = self.all, {}
        for name, args in states.items():
            known = former.get(name)
            if known is not None and known.args == args and known.change is None:
                self.all[name] = known
            elif (kind := SCHEDULER_CLASSES.get(name)) is not None:
                self.all[name] = kind(name, args)
        self._paused = {name: span for name, span in self._paused.items() if name in states}

    def leader_transfer_blocked_stores(self) -> frozenset[int]:
        return frozenset().union(*(scheduler.leader_transfer_blocked_stores() for scheduler in self.all.values()))

    def take_changes(self) -> list[SchedulerChange]:
        taken, self._changes = self._changes, []
        return taken

    def pause(self, name: str, now_ns: int, delay_s: int) -> None:
        """Pause a scheduler for `delay_s` seconds. A delay of 0 resumes it."""
        self._paused[name] = (now_ns, now_ns + delay_s * SECOND_NS)

    def active_pause(self, name: str, now_ns: int) -> tuple[int, int] | None:
        span = self._paused.get(name)
        return span if span is not None and now_ns < span[1] else None

    def run(self, name: str, context: SchedulerContext) -> None:
        """Run the named scheduler if it is due and not paused, and start the operators that it creates."""
        scheduler = self.all.get(name)
        if (
            scheduler is None
            or scheduler.change is not None
            or self.active_pause(name, context.cluster_view.now_ns) is not None
            or not scheduler.is_due(context)
        ):
            return
        for operator in scheduler.run(context):
            if context.cluster_view.is_scheduling_denied(operator.region_id):
                continue
            context.controller.add(context.cluster_view, operator)
        if scheduler.change is not None:
            self._changes.append(scheduler.change)
