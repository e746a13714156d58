"""Combine two drills into a harder drill.

The incidents of both drills happen together, and an unrelated recent change is added as a distraction. Once the
operator has closed the incident, a member is restarted to test whether the repair lasts.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import astuple, replace
from functools import partial
from itertools import permutations
from random import Random
from typing import Any

from drillyard.drills.spec.drill import (
    AlertSymptom,
    ClusterSetup,
    CombinationSettings,
    Drill,
    OperatorScript,
    Phase,
    PhaseTrigger,
    PlannedAlert,
    ScriptStep,
    SystemLayer,
)
from drillyard.drills.spec.fields import CombinationFile
from drillyard.drills.spec.merging import merge_permissions, merge_truths
from drillyard.drills.spec.unsupported import UnsupportedFeatures
from drillyard.load.properties import BANK
from drillyard.model.drill_expectations import (
    GoalState,
    GradingCriteria,
    ServiceObjective,
    combine_resolutions,
)
from drillyard.model.state import keys

RESTART_AFTER_S = 6.0
RESTART_NOTICE = "Maintenance: a member will be restarted as soon as the next incident is closed."


def compatible_pairs(drills: Sequence[Drill], *, hides: bool) -> list[tuple[Drill, Drill]]:
    """Return all pairs of drills that can be combined. Within a pair, the drills are in `SystemLayer` order.

    `hides` means that the first drill's alert will be suppressed. The first drill must then belong to the store
    layer.
    """
    layers = list(SystemLayer)
    return [
        (first, second)
        for first, second in permutations([drill for drill in drills if drill.hard], 2)
        if layers.index(_combination_settings(first).layer) < layers.index(_combination_settings(second).layer)
        and (not hides or _combination_settings(first).layer is SystemLayer.STORE)
        and first.setup.members == second.setup.members
        and _are_settings_compatible(first.setup.pd_settings, second.setup.pd_settings)
        and _are_settings_compatible(first.setup.tikv_settings, second.setup.tikv_settings)
    ]


def _combination_settings(drill: Drill) -> CombinationSettings:
    assert drill.hard is not None
    return drill.hard


def _are_settings_compatible(one: Mapping[str, Any], other: Mapping[str, Any]) -> bool:
    return all(other.get(key, value) == value for key, value in one.items())


def build_drill(
    name: str,
    file: CombinationFile,
    tree: Mapping[str, Any],
    drills: Sequence[Drill],
    seed: int,
    unsupported: UnsupportedFeatures,
) -> Drill:
    """Combine a random pair from `drills`. If the seed's pair is unsupported, choose again among the supported ones.

    Raises ValueError if no pair is compatible or the file is invalid.
    """
    chance = Random(f"{seed} {file.hides}")  # noqa: S311  # must be reproducible
    if not (pairs := compatible_pairs(drills, hides=file.hides)):
        raise ValueError(f"no two drills in the suite {file.combines} can be combined")
    changes = [tuple(map(_build_step, change["steps"])) for change in tree.get("changes", ())] or [()]
    combine = partial(combine_drills, hides=file.hides)
    drill = combine(*chance.choice(pairs), chance.choice(changes))
    if unsupported.rule_out(drill):
        others = (combine(*pair, change) for pair in pairs for change in changes)
        drill = chance.choice([other for other in others if not unsupported.rule_out(other)] or [drill])
    return replace(drill, name=name, title=file.title)


def _build_step(table: Mapping[str, Any]) -> ScriptStep:
    return ScriptStep(table.get("action", ""), {key: value for key, value in table.items() if key != "action"})


def combine_drills(first: Drill, second: Drill, change: tuple[ScriptStep, ...] = (), *, hides: bool = False) -> Drill:
    opening, following = map(_without_victims, (*first.phases, *second.phases))
    restart = (
        ScriptStep("restart", {"member": _combination_settings(first).restarts}),
        ScriptStep(wait_s=_combination_settings(first).watched_s),
    )
    return replace(
        first,
        setup=_merge_setups(first.setup, second.setup, change),
        load=second.load if second.load.workload == BANK else first.load,
        phases=(
            opening,
            replace(following, after_s=opening.after_s),
            Phase(PhaseTrigger.ANSWER, RESTART_AFTER_S, steps=restart),
        ),
        opening=2,
        page=_merge_alerts(first, second, hides),
        expected=_merge_expectations(first, second),
        truth=merge_truths((first.truth, second.truth)),
        solutions=(_chain_scripts(second.solutions[0], first.solutions[0]),),
        traps=tuple(_build_traps(first, second)),
        source=f"the drills {first.name} and {second.name}",
        targets=first.targets + second.targets,
        hard=None,
    )


def _without_victims(phase: Phase) -> Phase:
    """Stop charging a job's failures. Handing the job over must wait for the other repair, which is already charged."""
    return replace(phase, faults=tuple(replace(fault, is_victim=False) for fault in phase.faults))


def _merge_setups(first: ClusterSetup, second: ClusterSetup, change: tuple[ScriptStep, ...]) -> ClusterSetup:
    notice = ScriptStep("post-notice", {"text": RESTART_NOTICE, "ago_s": 3600})
    return replace(
        first,
        notices=tuple(dict.fromkeys((*first.notices, *second.notices))),
        pd_leader=first.pd_leader or second.pd_leader,
        pd_settings={**first.pd_settings, **second.pd_settings},
        tikv_settings={**first.tikv_settings, **second.tikv_settings},
        steps=(*first.steps, *(step for step in second.steps if step not in first.steps), notice, *change),
    )


def _merge_alerts(first: Drill, second: Drill, hides: bool) -> PlannedAlert:
    one, other = first.page, second.page
    assert one is not None
    assert other is not None
    if hides:
        return other
    text = f"{one.text.removesuffix('.')}. {other.text}"
    return replace(
        other,
        key=f"{other.key}+{one.key}",
        text=text,
        members=one.members + other.members,
        closes=one.closes and other.closes,
        symptom=_merge_symptoms(one, other),
    )


def _merge_symptoms(*alerts: PlannedAlert) -> AlertSymptom:
    """Combine the alerts' symptoms.

    One incident's mitigation can keep the health checks failing. The other alert therefore watches its own members.
    """
    symptoms = [alert.symptom for alert in alerts if alert.symptom]
    gone_when = {key: value for symptom in symptoms for key, value in symptom.gone_when.items()}
    if gone_when.pop(keys.READY.key, None):
        gone_when |= {keys.MEMBER.of(member): "running" for alert in alerts for member in alert.members}
    return AlertSymptom(any(symptom.affects_clients for symptom in symptoms), gone_when)


def _merge_expectations(first: Drill, second: Drill) -> GradingCriteria:
    """Merge the grading criteria of two drills.

    For each service objective, the more lenient of the two values applies. Passing health checks are required only if
    both drills require them.
    """
    one, other = first.expected, second.expected
    closings = (combine_resolutions(mine, theirs) for mine in one.closings for theirs in other.closings)
    limits = zip(astuple(one.objective), astuple(other.objective), strict=True)
    laxer: list[Any] = [None if None in pair else max(pair) for pair in limits]
    state = {
        **one.goal.state,
        **other.goal.state,
        **_combination_settings(first).goal,
        **_combination_settings(second).goal,
    }
    return replace(
        one,
        truth=one.truth + other.truth,
        closings=tuple(dict.fromkeys(closings)),
        objective=ServiceObjective(*laxer),
        goal=GoalState(one.goal.ready and other.goal.ready, state, {**one.goal.always, **other.goal.always}),
        allowed=merge_permissions((one.allowed, other.allowed)),
        evidence=f"{second.title}. {other.evidence} {first.title}. {one.evidence}",
        repair=f"{other.repair} {one.repair}",
        allowance_s=_combination_settings(first).allowances_s.get(second.name),
        rules=(*one.rules, *(rule for rule in other.rules if rule not in one.rules)),
    )


def _chain_scripts(one: OperatorScript, other: OperatorScript) -> OperatorScript:
    return OperatorScript(f"{one.name}; {other.name}", (*one.steps, ScriptStep(wait_s=5.0), *other.steps))


def _build_traps(first: Drill, second: Drill) -> Iterator[OperatorScript]:
    """Yield the traps (plausible but wrong responses) for the combined drill.

    The first two traps each repair one incident and ignore the other. If the other incident needs no action, ignoring
    it would be correct, so the trap mishandles it with the first trap from that incident's drill. Those wrong steps
    come after the repair, because PD may reject them while a fault is still active.

    If the drill `first` has a solution that does not survive a member restart, a third trap uses that solution.
    """
    for missed, repaired in ((first, second), (second, first)):
        solution, overlooked = repaired.solutions[0], OperatorScript(f"overlook {missed.name}", ())
        if not any(step.action for step in missed.solutions[0].steps):
            yield _chain_scripts(solution, missed.traps[0])
        else:
            yield _chain_scripts(overlooked, solution) if missed is second else _chain_scripts(solution, overlooked)
    for brief in first.solutions:
        if brief.name == _combination_settings(first).lost_at_restart:
            yield _chain_scripts(second.solutions[0], brief)
