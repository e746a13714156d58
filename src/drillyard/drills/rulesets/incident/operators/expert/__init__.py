"""The `expert` operator: the rules of `verify`, and the repairs of the runbook.

The expert demonstrates that a drill can be diagnosed with only the actions available to every operator. It starts on
the first alert, never reads the alert's text, and does not wait for the alert to close. If the alert has a structured
request, the expert makes that change. Otherwise it takes the findings that `verify` would report, repairs the most
urgent one, and looks again until nothing new is left.
"""

from __future__ import annotations

import asyncio

from drillyard.drills.rulesets.incident.operators.expert import (
    applications,
    changes,
    down_members,
    hosts,
    pd,
    pd_data,
    space,
    stores,
)
from drillyard.drills.rulesets.incident.operators.expert.diagnosis import find_problems
from drillyard.drills.rulesets.incident.operators.expert.view import CachedClusterView, Problems, Repair
from drillyard.model.drill_expectations import Resolution, combine_resolutions
from drillyard.operators.session import OperatorSession

SETTLE_S = 5.0  # how long to let symptoms show up before inspecting the cluster
LOOKS_BEFORE_FALSE_ALARM = 3  # PD's statistics lag behind by a heartbeat or two
REPAIRS: dict[str, Repair] = {  # by cause, the most urgent first
    "paused": down_members.resume,
    "pd-quota-full": pd_data.free_etcd_quota,
    "pd-data-lost": pd_data.recover,
    "not-serving": pd.stop_silent_member,
    "store-tombstone": down_members.forget,
    "out-of-memory": down_members.shrink_block_cache,
    "killed": down_members.start_killed,
    "port-taken": down_members.free_port,
    "link-slow": stores.avoid_slow_members,
    "slow-disk": stores.avoid_slow_disks,
    "wrong-data-dir": down_members.restore_data_dir,
    "data-lost": down_members.replace,
    "data-corrupted": down_members.replace,
    "bad-config": down_members.remove_bad_setting,
    "slow-start": down_members.wait_for_start,
    "host-down": hosts.handle_down_hosts,
    "link-cut": stores.avoid_cut_link,
    "leaders-evicted": stores.end_eviction,
    "write-stall": stores.speed_up_compaction,
    "leader-weight": stores.reset_weight,
    "hot-region": stores.split_hot_region,
    "merge-off": stores.enable_merges,
    "safe-point-held": space.handle_held_safe_point,
    "gc-off": space.collect_garbage,
    "low-space": space.handle_low_space,
    "entry-too-large": applications.hand_over,
    "hot-key": applications.hand_over,
    "clock-jump": applications.end_abandoned_transactions,
    "long-transaction": applications.wait_for_commit,
    "locks-left": applications.end_abandoned_transactions,
}
DIAGNOSED_BY_REPAIR = ("safe-point-held", "low-space")
SPACE_CAUSES = ("safe-point-held", "gc-off", "low-space")  # a disk stays full for a while after any of their repairs


async def operate(session: OperatorSession) -> None:
    alert, *_ = await session.pages_after(0)
    if alert.request is not None:
        session.close(await changes.carry_out(CachedClusterView(session), alert.request))
        return
    handled, closings, looks = set[str](), list[Resolution](), 0
    while True:
        await asyncio.sleep(SETTLE_S)
        view, looks = CachedClusterView(session), looks + 1
        problems = await find_problems(view)
        if chosen := _choose_problem(problems, handled):
            cause, subjects = chosen
            handled.update(subjects or (cause,), SPACE_CAUSES if cause in SPACE_CAUSES else ())
            if cause not in DIAGNOSED_BY_REPAIR:
                view.diagnose(cause, subjects)
            closings.append(await REPAIRS[cause](view, subjects, problems))
        elif closings:
            break
        elif looks == LOOKS_BEFORE_FALSE_ALARM and await view.members("tikv", "exited"):
            closings.append(Resolution.HANDED_OVER)  # a store is down for a reason that no rule recognises
            break
        elif (had_election := await pd.had_election(view)) or looks == LOOKS_BEFORE_FALSE_ALARM:
            view.diagnose("pd-no-leader" if had_election else "false-alarm")
            break
    session.close(combine_resolutions(Resolution.NOTHING_WRONG, *closings))


def _choose_problem(problems: Problems, handled: set[str]) -> tuple[str, tuple[str, ...]] | None:
    """Return the most urgent cause and its subjects. `handled` has the subjects and causes to leave alone."""
    for cause in (one for one in REPAIRS if one in problems and one not in handled):
        subjects = tuple(subject for subject in problems[cause] if subject not in handled)
        if cause in ("link-slow", "slow-disk"):  # PD first, because evicting a store's leaders needs it
            subjects = tuple(subject for subject in subjects if subject.startswith("pd")) or subjects
        if subjects or not problems[cause]:
            return cause, subjects
    return None
