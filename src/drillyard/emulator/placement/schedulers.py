"""PD's schedulers: what is better for the cluster as a whole, though no region lacks anything.

Rules: a scheduler runs when its time has come: again after 10 ms while it finds work, and ever less often, down to
every five seconds, while it finds none. It holds back while as many operators as its limit allows run on its account.
Balance is calm: a peer or a leader is moved only if its source stays the fuller one by more than a tolerance, counting
what is already on its way against the move at both ends. So two stores never pass the same thing back and forth.

Which schedulers there are is agreed on among PD's members, as `scheduler.<name>` in the settings; that somebody paused
one is known to the leader alone, as in the real PD. What the real one has beyond these can be added and does nothing.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping, Sequence
from enum import Enum
from typing import Any

from msgspec import Struct

from drillyard.emulator.placement.builder import BuildContext, Builder
from drillyard.emulator.placement.cluster_view import NEW_CLUSTER_REGIONS, ClusterView, RegionView, StoreView
from drillyard.emulator.placement.controller import Controller
from drillyard.emulator.placement.fit import Chooser, is_replicated
from drillyard.emulator.placement.hot_balance import AllowedMoves, Flows
from drillyard.emulator.placement.operators import CannotBuild, OperatorKind, OperatorPriority, PlacementOperator
from drillyard.emulator.placement.scheduler_settings import LEADER_BATCH, stored
from drillyard.emulator.placement.settings import PlacementSettings
from drillyard.emulator.placement.steps import SECOND_NS, Influence
from drillyard.wire import metapb

MIN_INTERVAL_NS = 10**7
MAX_INTERVAL_NS = 5 * SECOND_NS
GROWTH = 1.3
TRIES = 10  # regions that are tried for one store
EVICT_BATCH = 3
LEADER_TOLERANCE = 5.0
AMPLIFIED = 5  # what is on its way counts so many times when regions are balanced
SLOW_SCORE, EVICTED_SCORE, RECOVERED_SCORE = 80, 100, 1
STATE_PREFIX = "scheduler."
Json = Any


class SchedulerContext(Struct, frozen=True):
    """The cluster view and tools that a scheduler works with. `random_below(n)` is a number below n."""

    cluster_view: ClusterView
    controller: Controller
    chooser: Chooser
    tools: BuildContext
    random_below: Callable[[int], int]
    flows: Flows
    rejecting: frozenset[int]  # the stores whose labels forbid leaders

    def pick(self, region_ids: Sequence[int]) -> list[RegionView]:
        """Some of the regions, by chance, that can be worked on: nothing is being done to them."""
        left = list(region_ids)
        picked: list[RegionView] = []
        while left and len(picked) < TRIES:
            region_id = left.pop(self.random_below(len(left)))
            region = self.cluster_view.region(region_id)
            if region is not None and region_id not in self.controller.running and not region.is_joint:
                picked.append(region)
        return picked

    def shuffled(self, stores: Sequence[StoreView]) -> list[StoreView]:
        left = list(stores)
        return [left.pop(self.random_below(len(left))) for _ in range(len(left))]

    def may_give_leaders(self, store: StoreView) -> bool:
        return not store.is_down and not store.is_disconnected and store.id not in self.chooser.unled


class SchedulerStatus(Enum):
    """The state of a scheduler, in the words of the real PD's diagnosis."""

    DISABLED = "disabled"  # there is none
    PAUSED = "paused"
    PENDING = "pending"  # its limit is reached
    SCHEDULING = "scheduling"
    NORMAL = "normal"  # there is nothing to do


class SchedulerChange(Struct, frozen=True):
    """Other arguments that a scheduler wants for itself, and the line for the log."""

    name: str
    args: Mapping[str, Json]
    message: str
    store_id: int


class Scheduler:
    """One of them. `limit` names the setting that holds it back, `kind` what it is counted as."""

    limit = "leader_schedule_limit"
    kind = OperatorKind.LEADER

    def __init__(self, name: str, args: Mapping[str, Json]) -> None:
        self.name = name
        self.args = args
        self.interval_ns = MIN_INTERVAL_NS
        self.next_ns = 0
        self.has_run = self.has_scheduled = False  # ever, and when it ran last
        self.change: SchedulerChange | None = None  # once it is agreed on, a new scheduler takes this one's place

    @property
    def type(self) -> str:
        return self.name.removesuffix("-scheduler")

    def unled(self) -> frozenset[int]:
        """Stores whose leaders nobody else may bring or take."""
        return frozenset()

    def is_due(self, context: SchedulerContext) -> bool:
        return context.cluster_view.now_ns >= self.next_ns and self.is_allowed(
            context.cluster_view.placing, context.controller
        )

    def is_allowed(self, placing: PlacementSettings, controller: Controller) -> bool:
        """Whether fewer than its limit run on its account."""
        limit: int = getattr(placing, self.limit)
        return controller.count(self.kind) < limit

    def run(self, context: SchedulerContext) -> list[PlacementOperator]:
        """The operators that it wants now; its next time follows from them."""
        try:
            operators = self.schedule(context)
        except CannotBuild:
            operators = []
        self.has_run, self.has_scheduled = True, bool(operators)
        self.interval_ns = MIN_INTERVAL_NS if operators else min(int(self.interval_ns * GROWTH), MAX_INTERVAL_NS)
        self.next_ns = context.cluster_view.now_ns + self.interval_ns
        return operators

    def schedule(self, context: SchedulerContext) -> list[PlacementOperator]:
        raise NotImplementedError

    def transfer(
        self, context: SchedulerContext, region: RegionView, target: int, *others: int, forced: bool = False
    ) -> PlacementOperator:
        builder = Builder(self.type, region, context.tools).lead(target, *others, is_forced=forced)
        return builder.build(self.kind)

    def move(self, context: SchedulerContext, region: RegionView, source: int, target: int) -> PlacementOperator:
        peer = region.on(source)
        assert peer is not None
        return Builder(self.type, region, context.tools).remove(source).add(target, peer.role).build(self.kind)


# ---- balance ----


class StoreComparison:
    """Compares two stores by what they hold, with a tolerance, and with what is on its way to and from them."""

    def __init__(self, cluster_view: ClusterView, influence: Influence, by_leaders: bool) -> None:
        self.cluster_view = cluster_view
        self.influence = influence
        self.by_leaders = by_leaders
        self.tolerance = self._tolerance()

    def _tolerance(self) -> int:
        placing = self.cluster_view.placing
        ratio = placing.tolerant_size_ratio
        if self.by_leaders and placing.leader_schedule_policy == "count":
            return int(ratio or LEADER_TOLERANCE)
        most = max((store.regions for store in self.cluster_view.stores.values()), default=0)
        return int(self.cluster_view.average_region_size * (ratio or max(1.0, most * 0.005)))

    def score(self, store: StoreView, delta: int | None = None) -> float:
        placing = self.cluster_view.placing
        if self.by_leaders:
            change = self._coming(store) if delta is None else delta
            return store.leader_score(placing.leader_schedule_policy, change)
        return store.region_score(placing.low_space_ratio, self._coming(store) if delta is None else delta)

    def should_move(self, source: StoreView, target: StoreView) -> bool:
        amplified = 1 if self.by_leaders else AMPLIFIED
        leaving = -abs(self._coming(source)) * amplified - self.tolerance
        arriving = abs(self._coming(target)) * amplified + self.tolerance
        return self.score(source, leaving) > self.score(target, arriving)

    def _coming(self, store: StoreView) -> int:
        change = self.influence.stores.get(store.id)
        if change is None:
            return 0
        if not self.by_leaders:
            return change.region_size
        return change.leaders if self.cluster_view.placing.leader_schedule_policy == "count" else change.leader_size


class BalanceLeader(Scheduler):
    def schedule(self, context: SchedulerContext) -> list[PlacementOperator]:
        scales = StoreComparison(
            context.cluster_view, context.controller.influence(context.cluster_view), by_leaders=True
        )
        made: list[PlacementOperator] = []
        while (
            len(made) < self.args.get("batch", LEADER_BATCH)
            and (operator := self._one(context, scales, made)) is not None
        ):
            made.append(operator)
            region = context.cluster_view.region(operator.region_id)
            assert region is not None
            operator.total(scales.influence, region)
        return made

    def _one(
        self, context: SchedulerContext, scales: StoreComparison, made: list[PlacementOperator]
    ) -> PlacementOperator | None:
        """From the store that leads most to one of its followers, or to the one that leads least from its leader."""
        used = {each.region_id for each in made}
        stores = sorted(context.cluster_view.stores.values(), key=scales.score)
        givers = [each for each in reversed(stores) if context.may_give_leaders(each)]
        takers = [each for each in stores if context.chooser.may_lead(each)]
        if not any(scales.should_move(giver, taker) for giver in givers for taker in takers):
            return None
        for store in givers:
            for region in context.pick(context.cluster_view.led_by(store.id)):
                if region.id not in used and (operator := self._out(context, scales, store, region)) is not None:
                    return operator
        for store in takers:
            for region in context.pick(context.cluster_view.followed_by(store.id)):
                source = context.cluster_view.store(region.leader.store_id)
                if source is None or region.id in used or not self._is_fit(context, region):
                    continue
                if context.may_give_leaders(source) and scales.should_move(source, store):
                    return self.transfer(context, region, store.id)
        return None

    def _out(
        self, context: SchedulerContext, scales: StoreComparison, source: StoreView, region: RegionView
    ) -> PlacementOperator | None:
        if not self._is_fit(context, region):
            return None
        followers = [context.cluster_view.store(peer.store_id) for peer in region.peers if peer.role == metapb.Voter]
        targets = [store for store in followers if store is not None and store.id != source.id]
        for target in sorted((store for store in targets if context.chooser.may_lead(store)), key=scales.score):
            if scales.should_move(source, target):
                return self.transfer(context, region, target.id)
        return None

    def _is_fit(self, context: SchedulerContext, region: RegionView) -> bool:
        return region.is_healthy and not context.cluster_view.is_hot(region.id)


class BalanceRegion(Scheduler):
    limit = "region_schedule_limit"
    kind = OperatorKind.REGION

    def schedule(self, context: SchedulerContext) -> list[PlacementOperator]:
        cluster_view = context.cluster_view
        scales = StoreComparison(
            cluster_view, context.controller.influence(cluster_view, with_done=True), by_leaders=False
        )
        stores = sorted(cluster_view.stores.values(), key=scales.score, reverse=True)
        for place, source in enumerate(stores[:-1]):
            if not context.chooser.may_give(source):
                continue
            targets = [store for store in reversed(stores[place + 1 :]) if context.chooser.may_take(store)]
            targets = [
                store for store in targets if context.chooser.may_stay(store) and scales.should_move(source, store)
            ]
            if targets and (operator := self._from(context, source, targets)) is not None:
                return [operator]
        return []

    def _from(self, context: SchedulerContext, source: StoreView, targets: list[StoreView]) -> PlacementOperator | None:
        """A region that has a pending peer there first, then one that follows, then one that leads."""
        cluster_view = context.cluster_view
        pending = [each for each in context.pick(cluster_view.pending_on(source.id)) if not each.down]
        sound = [
            region
            for ids in (cluster_view.followed_by(source.id), cluster_view.led_by(source.id))
            for region in context.pick(ids)
            if region.is_healthy
        ]
        for region in [*pending, *sound]:
            is_worth_it = region.size > 1 or cluster_view.region_count < NEW_CLUSTER_REGIONS
            if not is_worth_it or context.cluster_view.is_hot(region.id) or not is_replicated(region, cluster_view):
                continue
            for target in targets:
                if target.id not in region.stores and context.chooser.keeps_place(region, source, target):
                    return self.move(context, region, source.id, target.id)
        return None


class BalanceHotRegion(Scheduler):
    """One kind of flow at a time, by chance; who goes where is decided in `hot_balance`."""

    limit = "hot_region_schedule_limit"
    kind = OperatorKind.HOT_REGION

    def schedule(self, context: SchedulerContext) -> list[PlacementOperator]:
        kinds = ("write", "read")
        move = context.flows.relief(kinds[context.random_below(2)], context.cluster_view, self._freedom(context))
        if move is None or move.region_id in context.controller.running:
            return []
        region = context.cluster_view.region(move.region_id)
        peer = region.on(move.source) if region is not None else None
        if region is None or peer is None or not region.is_healthy or not is_replicated(region, context.cluster_view):
            return []
        if move.is_transfer:
            name = f"transfer-hot-{move.kind}-leader"
            builder = Builder(name, region, context.tools).lead(move.target)
        else:
            is_led = move.kind == "read" and region.leader.id == peer.id
            name = f"move-hot-{move.kind}-{'leader' if is_led else 'peer'}"
            builder = Builder(name, region, context.tools).remove(move.source).add(move.target, peer.role)
            if is_led:
                builder.lead(move.target)
        operator = builder.build(self.kind)
        operator.level = OperatorPriority.HIGH
        context.flows.note(move, context.cluster_view.now_ns)
        return [operator]

    def _freedom(self, context: SchedulerContext) -> AllowedMoves:
        chooser = context.chooser

        def may_transfer(region: RegionView, source: StoreView, target: StoreView) -> bool:
            peer = region.voter_on(target.id)
            return peer is not None and region.is_sound(peer) and chooser.may_lead(target)

        def may_move(region: RegionView, source: StoreView, target: StoreView) -> bool:
            is_free = target.id not in region.stores and chooser.may_stay(target) and chooser.may_take(target)
            return is_free and chooser.keeps_place(region, source, target)

        return AllowedMoves(may_transfer, may_move)


# ---- leaders away from, or to, stores that somebody names ----


def _stores_of(args: Mapping[str, Json]) -> list[int]:
    return sorted(int(each) for each in args.get("store-id-ranges", {}))


def _evict(scheduler: Scheduler, context: SchedulerContext, store_ids: Sequence[int]) -> list[PlacementOperator]:
    made: dict[int, PlacementOperator] = {}
    for store_id in store_ids:
        regions = context.pick(context.cluster_view.led_by(store_id))
        for region in [
            *(each for each in regions if each.is_healthy),
            *(each for each in regions if not each.is_healthy),
        ]:
            followers = [peer for peer in region.peers if peer.role == metapb.Voter and peer.store_id != store_id]
            sound = [peer.store_id for peer in followers if region.is_sound(peer)]
            able = [
                each
                for each in sound
                if (store := context.cluster_view.store(each)) and context.chooser.may_lead(store)
            ]
            if able and region.id not in made and len(made) < EVICT_BATCH:
                operator = scheduler.transfer(context, region, able[context.random_below(len(able))], *able)
                operator.level = OperatorPriority.URGENT
                made[region.id] = operator
    return list(made.values())


class EvictLeader(Scheduler):
    def unled(self) -> frozenset[int]:
        return frozenset(_stores_of(self.args))

    def schedule(self, context: SchedulerContext) -> list[PlacementOperator]:
        return _evict(self, context, _stores_of(self.args))


class GrantLeader(Scheduler):
    def unled(self) -> frozenset[int]:
        return frozenset(_stores_of(self.args))

    def schedule(self, context: SchedulerContext) -> list[PlacementOperator]:
        made: list[PlacementOperator] = []
        for store_id in _stores_of(self.args):
            for region in context.pick(context.cluster_view.followed_by(store_id))[:1]:
                peer = region.on(store_id)
                if peer is not None and region.is_sound(peer) and peer.role == metapb.Voter:
                    made.append(self.transfer(context, region, store_id, forced=True))
        return made


class EvictSlowStore(Scheduler):
    """Keeps leaders away from a store whose slow score has reached the top while no other store was slow.

    The eviction ends when the score is back at 1 and `recovery-duration` has passed. That time is counted from this
    object's first turn, so again after a change of PD's leader or of the scheduler's settings."""

    def __init__(self, name: str, args: Mapping[str, Json]) -> None:
        super().__init__(name, args)
        settings = stored(name, args)
        self._evicted: list[int] = settings["evict-stores"]
        self._recovery_ns: int = settings["recovery-duration"] * SECOND_NS
        self._since_ns: int | None = None

    def unled(self) -> frozenset[int]:
        return frozenset(self._evicted)

    def is_allowed(self, placing: PlacementSettings, controller: Controller) -> bool:
        return not self._evicted or super().is_allowed(placing, controller)

    def schedule(self, context: SchedulerContext) -> list[PlacementOperator]:
        view, scores = context.cluster_view, context.cluster_view.slow_scores
        if not self._evicted:
            slow = [store_id for store_id, score in scores.items() if score >= SLOW_SCORE]
            if len(slow) == 1 and scores[slow[0]] >= EVICTED_SCORE:
                self._want(slow, "detected slow store, start to evict leaders", slow[0])
            return []
        if self._since_ns is None:
            self._since_ns = view.now_ns
        store_id, is_due = self._evicted[0], view.now_ns - self._since_ns >= self._recovery_ns
        if view.store(store_id) is None:
            self._want([], "slow store has been removed", store_id)
        elif is_due and scores.get(store_id, EVICTED_SCORE) <= RECOVERED_SCORE:
            self._want([], "slow store has been recovered", store_id)
        else:
            return _evict(self, context, self._evicted)
        return []

    def _want(self, evicted: list[int], message: str, store_id: int) -> None:
        self.change = SchedulerChange(self.name, {**self.args, "evict-stores": evicted}, message, store_id)


# ---- disorder on request ----


class ShuffleLeader(Scheduler):
    def schedule(self, context: SchedulerContext) -> list[PlacementOperator]:
        for store in context.shuffled(
            [each for each in context.cluster_view.stores.values() if context.chooser.may_lead(each)]
        ):
            for region in context.pick(context.cluster_view.followed_by(store.id)):
                if region.is_healthy:
                    return [self.transfer(context, region, store.id)]
        return []


class ShuffleRegion(Scheduler):
    limit = "region_schedule_limit"
    kind = OperatorKind.REGION

    def schedule(self, context: SchedulerContext) -> list[PlacementOperator]:
        cluster_view = context.cluster_view
        for source in context.shuffled(
            [each for each in cluster_view.stores.values() if context.chooser.may_give(each)]
        ):
            for region in context.pick([*cluster_view.followed_by(source.id), *cluster_view.led_by(source.id)]):
                if not region.is_healthy or not is_replicated(region, cluster_view):
                    continue
                for target in context.shuffled(
                    [each for each in cluster_view.stores.values() if each.id not in region.stores]
                ):
                    if context.chooser.may_stay(target) and context.chooser.may_take(target):
                        return [self.move(context, region, source.id, target.id)]
        return []


class RejectLeader(Scheduler):
    """Moves leaders off the stores whose labels have the property `reject-leader`."""

    def schedule(self, context: SchedulerContext) -> list[PlacementOperator]:
        return _evict(self, context, sorted(context.rejecting))[:1]


# ---- which there are ----


DEFAULTS = (
    "balance-region-scheduler",
    "balance-leader-scheduler",
    "balance-hot-region-scheduler",
    "evict-slow-store-scheduler",
)
KINDS: dict[str, type[Scheduler]] = {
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


# Those of the real PD that can be added and do nothing here.
WITHOUT_EFFECT = frozenset(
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


def existing(settings: Mapping[str, str]) -> dict[str, Json]:
    """The schedulers that were agreed on, by name, with their arguments: PD's own unless removed, then those added."""
    states: dict[str, Json] = {name: {} for name in DEFAULTS}
    for key, text in settings.items():
        if key.startswith(STATE_PREFIX):
            name, args = key.removeprefix(STATE_PREFIX), json.loads(text)
            if args is None:
                states.pop(name, None)
            else:
                states[name] = args
    return states


class Schedulers:
    """Those of one leader. They follow what is agreed on; pauses are the leader's own."""

    def __init__(self) -> None:
        self.all: dict[str, Scheduler] = {}
        self._paused: dict[str, tuple[int, int]] = {}  # from when until when
        self._seen: dict[str, Json] | None = None
        self._changes: list[SchedulerChange] = []

    def follow(self, settings: Mapping[str, str]) -> None:
        states = existing(settings)
        if states == self._seen:
            return
        self._seen = states
        former, self.all = self.all, {}
        for name, args in states.items():
            known = former.get(name)
            if known is not None and known.args == args and known.change is None:
                self.all[name] = known
            elif (kind := KINDS.get(name)) is not None:
                self.all[name] = kind(name, args)
        self._paused = {name: span for name, span in self._paused.items() if name in states}

    def unled(self) -> frozenset[int]:
        return frozenset().union(*(each.unled() for each in self.all.values()))

    def take_changes(self) -> list[SchedulerChange]:
        taken, self._changes = self._changes, []
        return taken

    def pause(self, name: str, now_ns: int, delay_s: int) -> None:
        """For so many seconds; none ends a pause."""
        self._paused[name] = (now_ns, now_ns + delay_s * SECOND_NS)

    def pause_of(self, name: str, now_ns: int) -> tuple[int, int] | None:
        span = self._paused.get(name)
        return span if span is not None and now_ns < span[1] else None

    def run(self, name: str, context: SchedulerContext) -> None:
        """One scheduler's turn, if it is its time and nobody paused it."""
        scheduler = self.all.get(name)
        if (
            scheduler is None
            or scheduler.change is not None
            or self.pause_of(name, context.cluster_view.now_ns) is not None
            or not scheduler.is_due(context)
        ):
            return
        for operator in scheduler.run(context):
            if context.cluster_view.is_fixed(operator.region_id):
                continue
            context.controller.add(context.cluster_view, operator)
        if scheduler.change is not None:
            self._changes.append(scheduler.change)
