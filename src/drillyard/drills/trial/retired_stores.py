"""Stop the stores that PD has made tombstones.

TiKV never exits for that reason: it only logs that its heartbeats fail, and refuses to start again. In production, the
deployment's tooling stops it. The trial does the same, unless the drill's goal leaves that to the operator.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress

from drillyard.access import ClusterAccess
from drillyard.drills.grading.states import ABSENT
from drillyard.drills.spec.drill import ScriptStep
from drillyard.drills.trial.injector import DrillInjector
from drillyard.drills.trial.observer import TrialObserver
from drillyard.drills.trial.setup import TrialAborted
from drillyard.drills.trial.tape_file import LiveTape
from drillyard.model.state import keys

CHECK_EVERY_S = 10.0


async def stop_retired_stores(
    cluster: ClusterAccess, tape: LiveTape, injector: DrillInjector, observer: TrialObserver
) -> None:
    """Stop each store whose process was a tombstone at the previous check, so that `replace` and `scale` go first."""
    left_to_operator = keys.MEMBER.by_name(tape.recorder.history.criteria.goal.state)
    retired: set[tuple[str, int]] = set()
    while True:
        await asyncio.sleep(CHECK_EVERY_S)
        running = [one for one in cluster.deployment.members if one.running and one.name not in left_to_operator]
        before, retired = retired, set()
        for member in running:
            state, process = tape.state.get(keys.STORE_STATE.of(member.name), ABSENT), (member.name, member.starts)
            if process in before and state in ("Tombstone", ABSENT):
                async with observer.changes_by_environment():
                    with suppress(TrialAborted):  # the operator was faster
                        await injector.run_steps([ScriptStep("stop", {"member": member.name})])
            elif state == "Tombstone":
                retired.add(process)
