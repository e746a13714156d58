"""Entry point of PD's scheduling, which decides where region peers and leaders belong and moves them there.

Read the related modules in this order:

- `cluster_view` combines the replicated state and the heartbeat data into a read-only view.
- `checkers` and `fit` repair individual regions. A region is checked on each of its heartbeats. A periodic patrol
  also checks all regions, because a change to a store can affect them.
- `schedulers` and `hot_balance` balance the whole cluster and run the schedulers that users add.
- `builder`, `steps` and `operators` express a change to a region as a safe sequence of steps, called an operator.
- `controller` admits operators, sends their steps and ends them.
- `scatter` and `requests` handle explicit requests from clients and administrators.

A new PD leader has no heartbeat data, so it does not schedule until most regions have reported or five minutes have
passed. A region has at most one operator. Operators are discarded on a leader change, and the next leader works out
the remaining work from the regions' state. A store executes a step that was in flight only if its epoch still
matches.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable

from drillyard.emulator.placement.builder import BuildContext
from drillyard.emulator.placement.checkers import MergeChecker, RegionCheck, ReplicaChecker, joint_state
from drillyard.emulator.placement.cluster import ClusterState
from drillyard.emulator.placement.cluster_view import ClusterView, RegionView
from drillyard.emulator.placement.config import rejecting_leaders
from drillyard.emulator.placement.controller import Controller
from drillyard.emulator.placement.fit import Chooser
from drillyard.emulator.placement.hot_balance import Flows
from drillyard.emulator.placement.operators import CannotBuild, OperatorKind, PlacementOperator
from drillyard.emulator.placement.reports import Reports
from drillyard.emulator.placement.scatter import Scatterer
from drillyard.emulator.placement.schedulers import SchedulerContext, Schedulers, SchedulerStatus
from drillyard.emulator.placement.settings import PlacementSettings
from drillyard.emulator.placement.steps import SECOND_NS, Influence
from drillyard.emulator.random_numbers import RandomNumbers

PATROL_BATCH = 20  # regions checked per patrol round
REPORTED_PART = 0.8
COLLECT_NS = 300 * SECOND_NS
CHECKERS = ("learner", "replica", "rule", "split", "merge", "joint-state")


class Placement:
    """Runs the checkers, the schedulers and the operator controller during one PD leader's term."""

    def __init__(
        self,
        cluster: ClusterState,
        reports: Reports,
        placing: Callable[[], PlacementSettings],
        take_id: Callable[[], int],
    ) -> None:
        self.controller = Controller()
        self.schedulers = Schedulers()
        self.scatterer = Scatterer()
        self._cluster = cluster
        self._reports = reports
        self._placing = placing
        self._take_id = take_id
        self._random_below = RandomNumbers(cluster.lead.term)
        self.flows = Flows()
        self._replicas = ReplicaChecker()
        self._merges: MergeChecker | None = None
        self._began_ns = 0
        self._is_prepared = False
        self._duties: deque[str] = deque()  # tasks left in this round: "push", "patrol", then each scheduler
        self._cursor = b""
        self._patrolled_ns = 0
        self._paused: dict[str, int] = {}  # checker name -> end of the pause

    # ---- events ----

    def on_heartbeat(self, region_id: int, now_ns: int) -> None:
        """Advance the region's scheduling operator and run the checkers after a region heartbeat."""
        cluster_view = self.cluster_view(now_ns)
        region = cluster_view.region(region_id)
        if region is not None:
            self.controller.dispatch(region, cluster_view, "heartbeat")
            self._check(region, cluster_view)

    def tick(self, now_ns: int) -> bool:
        """Run the next task of the scheduling round. Return True if more tasks are ready to run."""
        if not self._duties:
            self.schedulers.follow(self._cluster.settings)
            self._duties.extend(("push", "patrol", *self.schedulers.all))
        duty = self._duties.popleft()
        cluster_view = self.cluster_view(now_ns)
        if duty == "push":
            self.controller.push(cluster_view)
            if not self.is_prepared(now_ns) or cluster_view.placing.halt_scheduling:
                self._duties.clear()
        elif duty != "patrol":
            self.schedulers.run(duty, self._scene(cluster_view))
        elif now_ns - self._patrolled_ns >= cluster_view.placing.patrol_region_interval:
            self._patrolled_ns = now_ns
            self._patrol(cluster_view)
        return bool(self._duties)

    def record_split(self, region_ids: list[int], now_ns: int) -> None:
        """Record a split so that these regions (the original and the new ones) are not merged again too soon."""
        self._merge_checker(now_ns).record_split(region_ids, now_ns, self._placing().split_merge_interval)

    def pause_checker(self, name: str, now_ns: int, delay_s: int) -> None:
        """Pause a checker for `delay_s` seconds. A delay of 0 resumes it."""
        self._paused[name] = now_ns + delay_s * SECOND_NS

    def is_checker_paused(self, name: str, now_ns: int) -> bool:
        return now_ns < self._paused.get(name, 0)

    # ---- queries for the API handlers ----

    def condition_of(self, name: str, now_ns: int) -> SchedulerStatus | None:
        """Return a scheduler's diagnostic status, or None if it has not run yet."""
        scheduler = self.schedulers.all.get(name)
        if scheduler is None:
            return SchedulerStatus.DISABLED
        if self.schedulers.pause_of(name, now_ns) is not None:
            return SchedulerStatus.PAUSED
        if not scheduler.is_allowed(self.cluster_view(now_ns).placing, self.controller):
            return SchedulerStatus.PENDING
        if not scheduler.has_run:
            return None
        return SchedulerStatus.SCHEDULING if scheduler.has_scheduled else SchedulerStatus.NORMAL

    def cluster_view(self, now_ns: int) -> ClusterView:
        cluster_view = ClusterView(self._cluster, self._reports, self._placing(), now_ns)
        cluster_view.hot_regions = lambda: self.flows.regions(cluster_view.placing.hot_region_cache_hits_threshold)
        return cluster_view

    def check_of(self, region: RegionView, cluster_view: ClusterView) -> RegionCheck:
        chooser = self._chooser(cluster_view)
        return RegionCheck(region, cluster_view, chooser, BuildContext(cluster_view, self._take_id, chooser.may_lead))

    def is_prepared(self, now_ns: int) -> bool:
        if not self._is_prepared:
            self._merge_checker(now_ns)
            reported, known = len(self._reports.regions), len(self._cluster.regions)
            has_reported = known > 0 and reported >= REPORTED_PART * known
            self._is_prepared = has_reported or now_ns - self._began_ns > COLLECT_NS
        return self._is_prepared

    # ---- internals ----

    def _merge_checker(self, now_ns: int) -> MergeChecker:
        if self._merges is None:
            self._merges, self._began_ns = MergeChecker(now_ns), now_ns
        return self._merges

    def _chooser(self, cluster_view: ClusterView) -> Chooser:
        made: list[Influence] = []

        def influence() -> Influence:
            if not made:
                made.append(self.controller.influence(cluster_view))
            return made[0]

        chooser = Chooser(cluster_view, self.controller.limits, influence)
        chooser.unled = self.schedulers.unled() | rejecting_leaders(self._cluster)
        return chooser

    def _scene(self, cluster_view: ClusterView) -> SchedulerContext:
        chooser = self._chooser(cluster_view)
        tools = BuildContext(cluster_view, self._take_id, chooser.may_lead)
        below, rejecting = self._random_below.below, rejecting_leaders(self._cluster)
        return SchedulerContext(cluster_view, self.controller, chooser, tools, below, self.flows, rejecting)

    def _patrol(self, cluster_view: ClusterView) -> None:
        batch = self._cluster.regions.scan(self._cursor, b"", PATROL_BATCH)
        for meta in batch:
            if (region := cluster_view.view_of(meta)) is not None:
                self._check(region, cluster_view)
        self._cursor = batch[-1].end_key if len(batch) == PATROL_BATCH else b""

    def _check(self, region: RegionView, cluster_view: ClusterView) -> None:
        """Run the checkers on a region that has no running operator, and start any operators that they create."""
        if region.id in self.controller.running or not self.is_prepared(cluster_view.now_ns):
            return
        if cluster_view.placing.halt_scheduling:
            return
        operators = self._wanted(self.check_of(region, cluster_view))
        if operators:
            self.controller.add(cluster_view, *operators)

    def _wanted(self, check: RegionCheck) -> tuple[PlacementOperator, ...]:
        placing, now_ns = check.cluster_view.placing, check.cluster_view.now_ns
        if not self.is_checker_paused("joint-state", now_ns) and (operator := joint_state(check)) is not None:
            return (operator,)
        name = "rule" if placing.enable_placement_rules else "replica"
        if not self.is_checker_paused(name, now_ns) and (operator := self._replicas.check(check)) is not None:
            is_allowed = self.controller.count(OperatorKind.REPLICA) < placing.replica_schedule_limit
            return (operator,) if is_allowed else ()
        if (
            self.is_checker_paused("merge", now_ns)
            or check.cluster_view.is_fixed(check.region.id)
            or self.controller.count(OperatorKind.MERGE) >= placing.merge_schedule_limit
        ):
            return ()
        try:
            return self._merge_checker(now_ns).check(check) or ()
        except CannotBuild:
            return ()
