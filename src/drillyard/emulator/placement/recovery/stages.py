"""The unsafe recovery state machine. In each round, every surviving store receives a plan and returns a report.

- A round ends when all stores have reported, so a dead store that was not declared failed blocks the recovery.
- The next stage is the first candidate in `_NEXT_STAGES` that has work to do. If none has, the recovery is finished.
- After an error or a timeout, the stores get one round to exit force leader mode, and then the recovery fails.
- The state is held in the PD leader's memory and is lost on a leader change.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Set
from enum import Enum

from drillyard.emulator.placement.recovery import formatting, plans
from drillyard.emulator.placement.recovery.plans import CannotRecover, StagePlan
from drillyard.emulator.placement.recovery.survivors import SurvivingReplicas
from drillyard.emulator.placement.steps import SECOND_NS
from drillyard.emulator.placement.views import Json, format_go_time
from drillyard.wire import metapb, pdpb

RESEND_INTERVAL_NS = 40 * SECOND_NS  # resend a plan if the store has not reported within this time
EXIT_STAGE_TIMEOUT_NS = 2 * RESEND_INTERVAL_NS


class RecoveryStage(Enum):
    """The stages of an unsafe recovery. The values are PD's progress messages."""

    COLLECT = "enters collect report stage"
    FORCE_MERGING = "enters force leader for commit merge stage"
    FORCE = "enters force leader stage"
    DEMOTE = "enters demote Failed voter stage"
    CREATE = "enters create empty region stage"
    EXIT = "enters exit force leader stage"
    FINISHED = "Finished"
    FAILED = "Failed"


_REPAIR_STAGES = (
    RecoveryStage.FORCE_MERGING,
    RecoveryStage.FORCE,
    RecoveryStage.DEMOTE,
    RecoveryStage.CREATE,
    RecoveryStage.EXIT,
)
_NEXT_STAGES: Mapping[RecoveryStage, tuple[RecoveryStage, ...]] = {
    RecoveryStage.COLLECT: _REPAIR_STAGES,
    RecoveryStage.FORCE_MERGING: _REPAIR_STAGES,
    # a force leader may have applied a split, creating more regions without quorum
    RecoveryStage.FORCE: _REPAIR_STAGES,
    RecoveryStage.DEMOTE: (RecoveryStage.DEMOTE, *_REPAIR_STAGES),
    RecoveryStage.CREATE: (RecoveryStage.CREATE, RecoveryStage.EXIT),
    RecoveryStage.EXIT: (RecoveryStage.EXIT,),
}


class UnsafeRecovery:
    """One run of unsafe recovery.

    If `failed` is empty (auto-detect mode), any store not in `alive` counts as failed.
    """

    def __init__(
        self, failed: Set[int], alive: Iterable[int], take_id: Callable[[], int], now_ns: int, timeout_s: int
    ) -> None:
        self.stage = RecoveryStage.COLLECT
        self.history: list[Json] = []
        self.result: SurvivingReplicas | None = None  # set when the recovery succeeds
        self._failed = failed
        self._alive = frozenset(alive)
        self._take_id = take_id
        self._deadline_ns = now_ns + timeout_s * SECOND_NS
        self._step = 0
        self._plan = StagePlan()
        self._sent_ns: dict[int, int] = {}
        self._reports: dict[int, pdpb.StoreReport] = {}
        self._affected: list[metapb.Region] = []
        self._created: list[int] = []
        self._error = ""
        named = (
            f"Failed stores {formatting.format_ids(failed)}"
            if failed
            else "auto detect mode with no specified Failed stores"
        )
        self._enter_stage(RecoveryStage.COLLECT, StagePlan(), now_ns, named)

    @property
    def is_running(self) -> bool:
        return self.stage in _NEXT_STAGES

    def on_heartbeat(self, store_id: int, report: pdpb.StoreReport | None, now_ns: int) -> pdpb.RecoveryPlan | None:
        """Record the store's report, and return the plan to send in the heartbeat response, if one is due."""
        self._check_timeout(now_ns)
        if not self.is_running or store_id not in self._alive:
            return None
        if report is not None and report.step == self._step:
            self._reports[store_id] = report
            if len(self._reports) == len(self._alive):
                self._end_round(now_ns)
        is_sent = store_id in self._sent_ns and now_ns - self._sent_ns[store_id] <= RESEND_INTERVAL_NS
        if not self.is_running or store_id in self._reports or is_sent:
            return None
        self._sent_ns[store_id] = now_ns
        plan = self._plan.for_store(store_id)
        plan.step = self._step
        return plan

    def progress_report(self, now_ns: int) -> list[Json]:
        self._check_timeout(now_ns)
        if not self.is_running:
            return self.history
        if not self._alive:
            return [*self.history, formatting.progress_entry("Collected reports from all 0 alive stores", now_ns)]
        info = f"Collecting reports from alive stores({len(self._reports)}/{len(self._alive)})"
        return [*self.history, formatting.progress_entry(info, now_ns, self._format_progress())]

    def _format_progress(self) -> list[str]:
        silent = self._alive - self._reports.keys()
        return [
            f"Stores that have not dispatched plan: {formatting.format_ids(silent - self._sent_ns.keys())}",
            f"Stores that have reported to PD: {formatting.format_ids(self._reports)}",
            f"Stores that have not reported to PD: {formatting.format_ids(silent & self._sent_ns.keys())}",
        ]

    # ---- stage transitions ----

    def _end_round(self, now_ns: int) -> None:
        survivors = SurvivingReplicas(self._reports, self._is_failed)
        try:
            for stage in _NEXT_STAGES[self.stage]:
                if (plan := self._plan_stage(stage, survivors)) is not None:
                    self._enter_stage(stage, plan, now_ns)
                    return
        except CannotRecover as error:
            self._abort(str(error), now_ns)
            return
        self.result = None if self._error else survivors
        self._finish(now_ns)

    def _is_failed(self, store_id: int) -> bool:
        return store_id in self._failed if self._failed else store_id not in self._alive

    def _plan_stage(self, stage: RecoveryStage, survivors: SurvivingReplicas) -> StagePlan | None:
        match stage:
            case RecoveryStage.FORCE_MERGING | RecoveryStage.FORCE:
                return plans.plan_force_leaders(
                    survivors, self._failed, only_merging=stage is RecoveryStage.FORCE_MERGING
                )
            case RecoveryStage.DEMOTE:
                return plans.plan_demote_voters(survivors)
            case RecoveryStage.CREATE:
                return plans.plan_create_regions(survivors, self._take_id)
            case _:
                return plans.plan_exit_force_leaders(survivors)

    def _check_timeout(self, now_ns: int) -> None:
        if self.is_running and now_ns > self._deadline_ns:
            self._abort(f"Exceeds timeout {format_go_time(self._deadline_ns)}", now_ns)

    def _abort(self, error: str, now_ns: int) -> None:
        self._error = self._error or error
        if self.stage is RecoveryStage.EXIT:
            self._finish(now_ns)
            return
        self._deadline_ns = now_ns + EXIT_STAGE_TIMEOUT_NS
        self._enter_stage(RecoveryStage.EXIT, StagePlan(), now_ns, f"triggered by error: {self._error}")

    def _enter_stage(self, stage: RecoveryStage, plan: StagePlan, now_ns: int, *details: str) -> None:
        self.stage, self._plan, self._reports, self._sent_ns = stage, plan, {}, {}
        self._step += 1
        self._affected += plan.affected
        self._created += [region.id for store in plan.stores.values() for region in store.creates]
        actions = formatting.describe_plans(plan.stores)
        self.history.append(formatting.progress_entry(f"Unsafe recovery {stage.value}", now_ns, details, actions))

    def _finish(self, now_ns: int) -> None:
        self.stage = RecoveryStage.FAILED if self._error else RecoveryStage.FINISHED
        info = f"Unsafe recovery {self.stage.value}" + (f": {self._error}" if self._error else "")
        progress = self._format_progress() if len(self._reports) < len(self._alive) else []
        self.history.append(
            formatting.progress_entry(
                info, now_ns, [*formatting.describe_data_loss(self._affected, self._created), *progress]
            )
        )
