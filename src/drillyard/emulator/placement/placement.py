"""PD's placement: where the peers and leaders of all regions should be, and how they get there.

This is the way in; the parts read in this order:

- `cluster_view`: the cluster as one decision sees it: what was agreed on, and what heartbeats reported.
- `checkers`, with `fit`: what one region needs. They check a region whenever its leader reports it, and all of
  them in a round, the patrol, because a region may need something since a *store* changed.
- `schedulers`, with `hot_balance`: what is better for the cluster as a whole: balance, and what people ask for.
- `builder`, `steps`, `operators`: a change of a region as steps that are safe in every order of events.
- `controller`: which operators run, when a step is sent, how they end.
- `scatter` and `requests`: what clients and people ask for.

Rules: nothing is decided before the leaders of most regions have reported, because a new leader of PD knows little, or
five minutes have passed. One operator a region. When leadership is lost, its operators are forgotten; the regions show
the next leader what is left to do, and a step that was on its way is carried out or dropped by its epoch.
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

PATROL_BATCH = 20  # regions that one round checks
REPORTED_PART = 0.8
COLLECT_NS = 300 * SECOND_NS
CHECKERS = ("learner", "replica", "rule", "split", "merge", "joint-state")


class Placement:
    """The placement of one leadership."""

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
        self._duties: deque[str] = deque()  # what is left of a round: two of its own, then a turn of each scheduler
        self._cursor = b""
        self._patrolled_ns = 0
        self._paused: dict[str, int] = {}  # checker -> until when

    # ---- what happens ----

    def on_heartbeat(self, region_id: int, now_ns: int) -> None:
        """A region's leader has reported it."""
        cluster_view = self.cluster_view(now_ns)
        region = cluster_view.region(region_id)
        if region is not None:
            self.controller.dispatch(region, cluster_view, "heartbeat")
            self._check(region, cluster_view)

    def tick(self, now_ns: int) -> bool:
        """Time passes: one duty of a round is done. True means that the round has more of them, due at once."""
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
        """Ids were given out for splitting the first of these into itself and the others."""
        self._merge_checker(now_ns).record_split(region_ids, now_ns, self._placing().split_merge_interval)

    def pause_checker(self, name: str, now_ns: int, delay_s: int) -> None:
        """For so many seconds; none ends a pause."""
        self._paused[name] = now_ns + delay_s * SECOND_NS

    def is_checker_paused(self, name: str, now_ns: int) -> bool:
        return now_ns < self._paused.get(name, 0)

    # ---- tools, for those who ask for something ----

    def condition_of(self, name: str, now_ns: int) -> SchedulerStatus | None:
        """The state of a scheduler; None if it has not run yet."""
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

    # ---- parts ----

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
        """Gives a region the operator that it needs, if it has none and needs one."""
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
