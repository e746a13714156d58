"""Entry point of PD's scheduling, which decides where region peers and leaders belong and moves them there.

Read the related modules in this order:

- `cluster_view` combines the replicated state and the heartbeat data into a read-only view.
- `checkers` and `rule_fit` repair individual regions. A region is checked on each of its heartbeats. A periodic scan,
  the patrol, also checks all regions, because a change to a store can affect them. While no merge is possible, both
  skip a region that needed no repair at its last check, unless something relevant has changed since.
- `schedulers` and `hot_balance` balance the whole cluster and run the schedulers that users add.
- `builder`, `steps` and `operators` express a change to a region as a safe sequence of steps, called an operator.
- `controller` admits operators, sends their steps and ends them.
- `scatter` and `operator_api` handle explicit requests from clients and administrators.

A new PD leader has no heartbeat data, so it does not schedule until most regions have reported or five minutes have
passed. A region has at most one operator. Operators are discarded on a leader change, and the next leader works out
the remaining work from the regions' state. A store executes a step that was in flight only if the region's epoch
still matches.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from functools import partial

from drillyard.emulator.placement.builder import BuildContext
from drillyard.emulator.placement.checkers import (
    MergeChecker,
    RegionCheckContext,
    ReplicaChecker,
    check_joint_state,
    needs_no_repair,
)
from drillyard.emulator.placement.cluster import ClusterState
from drillyard.emulator.placement.cluster_view import ClusterView, RegionView
from drillyard.emulator.placement.config import stores_rejecting_leaders
from drillyard.emulator.placement.controller import OperatorController
from drillyard.emulator.placement.heartbeat_cache import HeartbeatCache
from drillyard.emulator.placement.hot_balance import HotRegionBalancer
from drillyard.emulator.placement.operators import OperatorBuildError, OperatorKind, PlacementOperator
from drillyard.emulator.placement.rule_fit import StoreSelector
from drillyard.emulator.placement.scatter import Scatterer
from drillyard.emulator.placement.schedulers import SchedulerContext, SchedulerManager, SchedulerStatus
from drillyard.emulator.placement.settings import PlacementSettings
from drillyard.emulator.placement.steps import SECOND_NS, OperatorInfluence
from drillyard.emulator.random_numbers import RandomNumbers
from drillyard.wire import metapb

PATROL_BATCH = 20  # regions checked per patrol round
MIN_REPORTED_FRACTION = 0.8
PREPARE_TIMEOUT_NS = 300 * SECOND_NS
CHECKERS = ("learner", "replica", "rule", "split", "merge", "joint-state")


class PlacementScheduler:
    """Runs the checkers, the schedulers and the operator controller during one PD leader's term."""

    def __init__(
        self,
        cluster: ClusterState,
        reports: HeartbeatCache,
        placing: Callable[[], PlacementSettings],
        take_id: Callable[[], int],
    ) -> None:
        self.controller = OperatorController()
        self.schedulers = SchedulerManager()
        self.scatterer = Scatterer()
        self._cluster = cluster
        self._reports = reports
        self._get_settings = placing
        self._take_id = take_id
        self._random = RandomNumbers(cluster.lead.term)
        self.flows = HotRegionBalancer()
        self._replica_checker = ReplicaChecker()
        self._merges: MergeChecker | None = None
        self._began_ns = 0
        self._is_prepared = False
        self._pending_tasks: deque[str] = deque()  # tasks left in this round: "patrol", then the schedulers
        self._patrol_cursor = b""
        self._patrolled_ns = 0
        self._paused: dict[str, int] = {}  # checker name -> end of the pause
        self._sound_regions: dict[int, metapb.Region] = {}  # the regions that need no repair, as they were when checked
        self._sound_given: object = None  # the version of the stores and the settings at that time

    # ---- events ----

    def on_heartbeat(self, region_id: int, now_ns: int) -> None:
        """Advance the region's scheduling operator and run the checkers after a region heartbeat."""
        cluster_view = self.cluster_view(now_ns)
        if (meta := self._cluster.regions.get(region_id)) is None:
            return
        if region_id in self.controller.running or self._reports.regions[region_id].request.down_peers:
            self._sound_regions.pop(region_id, None)
        for region in self._regions_to_check([meta], cluster_view):
            self.controller.dispatch(region, cluster_view, "heartbeat")
            self._check_region(region, cluster_view)

    def tick(self, now_ns: int) -> bool:
        """Run the next task of the scheduling round. Return True if more tasks are ready to run."""
        cluster_view = self.cluster_view(now_ns)
        if not self._pending_tasks:
            self.schedulers.sync_with_settings(self._cluster.settings)
            due = [name for name, scheduler in self.schedulers.all.items() if scheduler.next_ns <= now_ns]
            if self.is_prepared(now_ns) and not cluster_view.placing.halt_scheduling:
                self._pending_tasks.extend(("patrol", *due))
            if self.controller.running or not self._pending_tasks:
                self.controller.resend_due_steps(cluster_view)
                return bool(self._pending_tasks)
        if (duty := self._pending_tasks.popleft()) != "patrol":
            self.schedulers.run(duty, self._new_scheduler_context(cluster_view))
        elif now_ns - self._patrolled_ns >= cluster_view.placing.patrol_region_interval:
            self._patrolled_ns = now_ns
            self._patrol_regions(cluster_view)
        return bool(self._pending_tasks)

    def record_split(self, region_ids: list[int], now_ns: int) -> None:
        """Record a split so that these regions (the original and the new ones) are not merged again too soon."""
        self._merge_checker(now_ns).record_split(region_ids, now_ns, self._get_settings().split_merge_interval)

    def pause_checker(self, name: str, now_ns: int, delay_s: int) -> None:
        """Pause a checker for `delay_s` seconds. A delay of 0 resumes it."""
        self._paused[name] = now_ns + delay_s * SECOND_NS

    def is_checker_paused(self, name: str, now_ns: int) -> bool:
        return now_ns < self._paused.get(name, 0)

    # ---- queries for the API handlers ----

    def scheduler_status(self, name: str, now_ns: int) -> SchedulerStatus | None:
        """Return a scheduler's diagnostic status, or None if it has not run yet."""
        scheduler = self.schedulers.all.get(name)
        if scheduler is None:
            return SchedulerStatus.DISABLED
        if self.schedulers.active_pause(name, now_ns) is not None:
            return SchedulerStatus.PAUSED
        if not scheduler.is_allowed(self.cluster_view(now_ns).placing, self.controller):
            return SchedulerStatus.PENDING
        if not scheduler.has_run:
            return None
        return SchedulerStatus.SCHEDULING if scheduler.has_scheduled else SchedulerStatus.NORMAL

    def cluster_view(self, now_ns: int) -> ClusterView:
        cluster_view = ClusterView(self._cluster, self._reports, self._get_settings(), now_ns)
        cluster_view.hot_regions = partial(
            self.flows.hot_region_ids, cluster_view.placing.hot_region_cache_hits_threshold
        )
        return cluster_view

    def new_region_check(self, region: RegionView, cluster_view: ClusterView) -> RegionCheckContext:
        chooser = self._new_store_selector(cluster_view)
        return RegionCheckContext(
            region, cluster_view, chooser, BuildContext(cluster_view, self._take_id, chooser.may_lead)
        )

    def is_prepared(self, now_ns: int) -> bool:
        if not self._is_prepared:
            self._merge_checker(now_ns)
            reported, known = len(self._reports.regions), len(self._cluster.regions)
            has_reported = known > 0 and reported >= MIN_REPORTED_FRACTION * known
            self._is_prepared = has_reported or now_ns - self._began_ns > PREPARE_TIMEOUT_NS
        return self._is_prepared

    # ---- internals ----

    def _merge_checker(self, now_ns: int) -> MergeChecker:
        if self._merges is None:
            self._merges, self._began_ns = MergeChecker(now_ns), now_ns
        return self._merges

    def _new_store_selector(self, cluster_view: ClusterView) -> StoreSelector:
        made: list[OperatorInfluence] = []

        def influence() -> OperatorInfluence:
            if not made:
                made.append(self.controller.influence(cluster_view))
            return made[0]

        chooser = StoreSelector(cluster_view, self.controller.limits, influence)
        chooser.unled = self.schedulers.leader_transfer_blocked_stores() | stores_rejecting_leaders(self._cluster)
        return chooser

    def _new_scheduler_context(self, cluster_view: ClusterView) -> SchedulerContext:
        chooser = self._new_store_selector(cluster_view)
        tools = BuildContext(cluster_view, self._take_id, chooser.may_lead)
        below, rejecting = self._random.below, stores_rejecting_leaders(self._cluster)
        return SchedulerContext(cluster_view, self.controller, chooser, tools, below, self.flows, rejecting)

    def _patrol_regions(self, cluster_view: ClusterView) -> None:
        batch = self._cluster.regions.scan(self._patrol_cursor, b"", PATROL_BATCH)
        for region in self._regions_to_check(batch, cluster_view):
            self._check_region(region, cluster_view)
        self._patrol_cursor = batch[-1].end_key if len(batch) == PATROL_BATCH else b""

    def _regions_to_check(self, metas: list[metapb.Region], cluster_view: ClusterView) -> list[RegionView]:
        """Return views of the given regions, omitting those for which no checker can find work."""
        sound, given = self._sound_regions, (self._cluster.stores_version, cluster_view.placing)
        if given != self._sound_given or len(sound) > len(self._cluster.regions):  # or regions were merged away
            self._sound_given = given
            sound.clear()
        if not self._merge_checker(cluster_view.now_ns).is_active(cluster_view):
            metas = [meta for meta in metas if sound.get(meta.id) is not meta]
        return [region for meta in metas if (region := cluster_view.build_region_view(meta)) is not None]

    def _check_region(self, region: RegionView, cluster_view: ClusterView) -> None:
        """Run the checkers on a region that has no scheduling operator, and start any operators that result."""
        if region.id in self.controller.running or not self.is_prepared(cluster_view.now_ns):
            return
        if cluster_view.placing.halt_scheduling:
            return
        operators = self._run_checkers(self.new_region_check(region, cluster_view))
        if operators:
            self.controller.add(cluster_view, *operators)
        elif self._sound_regions.get(region.id) is not region.meta and needs_no_repair(region, cluster_view):
            self._sound_regions[region.id] = region.meta

    def _run_checkers(self, check: RegionCheckContext) -> tuple[PlacementOperator, ...]:
        settings, now_ns = check.cluster_view.placing, check.cluster_view.now_ns
        if not self.is_checker_paused("joint-state", now_ns) and (operator := check_joint_state(check)) is not None:
            return (operator,)
        name = "rule" if settings.enable_placement_rules else "replica"
        if not self.is_checker_paused(name, now_ns) and (operator := self._replica_checker.check(check)) is not None:
            is_allowed = self.controller.count_running(OperatorKind.REPLICA) < settings.replica_schedule_limit
            return (operator,) if is_allowed else ()
        if (
            self.is_checker_paused("merge", now_ns)
            or check.cluster_view.is_scheduling_denied(check.region.id)
            or self.controller.count_running(OperatorKind.MERGE) >= settings.merge_schedule_limit
        ):
            return ()
        try:
            return self._merge_checker(now_ns).check(check) or ()
        except OperatorBuildError:
            return ()
