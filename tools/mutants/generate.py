"""Generate the mutants of a drill's first solution."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, replace
from enum import StrEnum
from itertools import pairwise
from random import Random

from drillyard.actions.effects import EDIT_FILES, SET, ActionCall
from drillyard.actions.pd_effects import effects_of
from drillyard.drills import catalogue
from drillyard.drills.spec.drill import Drill, PhaseTrigger, ScriptStep
from drillyard.model.state import keys
from tools.mutants import steps as uses
from tools.mutants.steps import Use, wait

SETTLE_S = 12  # time for a repair to take effect before a step is added


class Kind(StrEnum):
    HARMFUL_STEP = "harmful step"
    HARMFUL_VALUE = "harmful value"
    HARMLESS_STEP = "harmless step"
    REORDERED = "reordered"
    FOLLOWS_ALERT = "follows the alert"  # resolves the incident as soon as the alert clears
    DELAYED = "delayed"


@dataclass(frozen=True, slots=True)
class Mutant:
    drill: str
    seed: int
    kind: Kind
    name: str
    steps: tuple[ScriptStep, ...]

    def __str__(self) -> str:
        return f"{self.drill}, {self.kind}: {self.name}"


def all_mutants(name: str, seed: int) -> list[Mutant]:
    drill = catalogue.load(name, seed)
    repair = list(drill.solutions[0].steps)
    settled = [*repair, wait(SETTLE_S)]
    by_kind = {
        Kind.HARMFUL_STEP: [(text, settled + steps) for text, steps in uses.harmful_uses(drill)],
        Kind.HARMFUL_VALUE: list(_with_harmful_values(drill, repair)),
        Kind.HARMLESS_STEP: [
            *((text, steps + repair) for text, steps in uses.harmless_uses_at_any_time(drill)),
            *((text, settled + steps) for text, steps in uses.harmless_uses_after_repair(drill)),
        ],
        Kind.REORDERED: list(_reordered(repair)),
        Kind.FOLLOWS_ALERT: list(_following_the_alert(drill, repair)),
        Kind.DELAYED: [("by 15 s, and by 45 s", repair)],
    }
    return [Mutant(name, seed, kind, text, tuple(steps)) for kind, found in by_kind.items() for text, steps in found]


def sample_mutants(name: str, seed: int, per_kind: int) -> list[Mutant]:
    mutants = all_mutants(name, seed)
    Random(f"{seed} {name}").shuffle(mutants)  # must be reproducible
    return [mutant for kind in Kind for mutant in [one for one in mutants if one.kind is kind][:per_kind]]


def _with_harmful_values(drill: Drill, repair: list[ScriptStep]) -> Iterator[Use]:
    later_steps = (step for phase in drill.phases if phase.when is PhaseTrigger.ANSWER for step in phase.steps)
    restarted = {step.arguments["member"] for step in later_steps if step.action == "restart"}
    for index, step in enumerate(repair):
        if step.action == "set-store-config" and step.arguments["member"] in restarted:
            continue  # the drill's own restart replaces the value with the one in the store's file
        for argument in step.arguments:
            name = step.arguments.get("setting", "") if argument == "value" else argument
            for value in uses.HARMFUL_VALUES.get(name, ()) if (drill.name, name) not in uses.HARMLESS_VALUES else ():
                changed = replace(step, arguments={**step.arguments, argument: value})
                yield f"{name} = {value} in step {index + 1}", [*repair[:index], changed, *repair[index + 1 :]]


def _reordered(repair: list[ScriptStep]) -> Iterator[Use]:
    for index, (one, other) in enumerate(pairwise(repair)):
        if _are_independent(one, other):
            yield f"swap steps {index + 1} and {index + 2}", [*repair[:index], other, one, *repair[index + 2 :]]


def _are_independent(one: ScriptStep, other: ScriptStep) -> bool:
    """True for the same action on two members, and for two actions that set different settings."""
    if not one.action or not other.action:
        return False
    if one.action == other.action and one.arguments.get("member") != other.arguments.get("member"):
        return True
    first, second = (set(effects_of(step.action, ActionCall(step.arguments, (), {}))) for step in (one, other))
    return first.isdisjoint(second) and all(
        own and all(e.startswith((SET, EDIT_FILES)) for e in own) for own in (first, second)
    )


def _following_the_alert(drill: Drill, repair: list[ScriptStep]) -> Iterator[Use]:
    if drill.page and drill.page.closes and drill.expected.closings:
        actions = repair[: max((index for index, step in enumerate(repair, 1) if step.action), default=0)]
        yield "resolve when it clears", [*actions, ScriptStep(until={keys.ALERT.of(drill.page.key): "closed"})]
