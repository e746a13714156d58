"""Go through the operator's calls, and find the changes that the repair did not call for."""

from __future__ import annotations

import re
from collections import Counter, defaultdict
from collections.abc import Collection, Iterator
from dataclasses import dataclass, replace

from drillyard.actions import effects
from drillyard.actions.effects import ActionCall
from drillyard.actions.risks import risk_of_label
from drillyard.drills.grading import permissions
from drillyard.drills.grading.history import LAG_S, TrialHistory
from drillyard.drills.grading.prices import classes
from drillyard.drills.grading.prices.calls import ClusterChange, changes_of
from drillyard.drills.grading.prices.careful_ways import explain_careless_stop
from drillyard.drills.grading.prices.classes import KINDS, ChangeClass
from drillyard.drills.grading.prices.items import PriceCategory, UncalledChange
from drillyard.drills.grading.prices.scope import RepairScope
from drillyard.drills.grading.prices.settings import SettingJudge
from drillyard.drills.grading.states import ABSENT
from drillyard.drills.rulesets.contract.grading import grader_of
from drillyard.model.drill_expectations import Prices
from drillyard.model.state import keys
from drillyard.model.tape import REFUSED, ActionEvent

COUNTED_FOR_S = 300.0  # the period to which a kind's `free_times` applies
FREE_FAILURES = 2  # how often an action that the repair calls for may fail
STARTS_WITHIN_S = 10.0  # a member that cannot run has exited again by then
_TAKING_DOWN = (effects.STOP, classes.KILL, classes.PAUSE)


@dataclass(frozen=True, slots=True)
class _Situation:
    """A call, and what the trial's incidents called for when it was made."""

    action: ActionEvent
    scope: RepairScope
    faulty: Collection[str]

    def charge(self, category: PriceCategory, change: ClusterChange, rest: str, decision: str = "") -> UncalledChange:
        """`rest` completes the sentence that says what the operator did."""
        kind = KINDS[change.kind]
        subject = change.subject if kind.is_per_subject and category is not PriceCategory.FUTILE else ""
        does = "restarted {}" if self.action.name.endswith("restart") else kind.does
        reason = f"The operator {does.format(change.subject).strip()}{rest}".strip()
        return UncalledChange(category, decision or change.kind, reason, self.action, subject)


def find_uncalled_changes(history: TrialHistory, prices: Prices) -> list[UncalledChange]:
    judge = _ChangeJudge(history, prices)
    return [found for action in history.mutating_actions for found in judge.judge_call(action)]


class _ChangeJudge:
    def __init__(self, history: TrialHistory, prices: Prices) -> None:
        self._history = history
        self._settings = SettingJudge(history, prices)
        self._made_at: defaultdict[str, list[float]] = defaultdict(list)  # the changes in scope
        self._evicted: set[str] = set()
        self._failures = Counter[str]()  # by action

    def judge_call(self, action: ActionEvent) -> Iterator[UncalledChange]:
        history, grader = self._history, grader_of(self._history)
        scope = RepairScope(grader.scope_at(history, action.began), history.states)
        now = _Situation(action, scope, grader.faulty_members(history, action.began))
        state = history.states.first | history.states.at(action.began)
        changes = changes_of(action.name, ActionCall(action.arguments, action.takes_away, state))
        if any(one.kind in KINDS and KINDS[one.kind].change_class is ChangeClass.FREE for one in changes):
            return
        if action.outcome == REFUSED:
            attempts = (self._judge_change(one, now) for one in changes if one.kind == effects.SET)
            risky = [one for one in attempts if one and one.category is PriceCategory.RISKY]
            yield from risky or [UncalledChange.of_futile_call(action)]
        elif effective := [one for one in changes if not self._settings.changes_nothing(one, action)]:
            found = [one for change in effective if (one := self._judge_change(change, now))]
            yield from found or self._count_failure(action)
        elif not any(map(scope.covers, changes)):
            yield UncalledChange.of_futile_call(action)

    def _count_failure(self, action: ActionEvent) -> Iterator[UncalledChange]:
        if not action.is_done:
            self._failures[action.name] += 1
            if self._failures[action.name] > FREE_FAILURES:
                yield UncalledChange.of_futile_call(action)

    def _judge_change(self, change: ClusterChange, now: _Situation) -> UncalledChange | None:
        if change.kind == effects.SET:
            return self._settings.judge(change, now.action, now.scope, now.faulty)
        if KINDS[change.kind].change_class is ChangeClass.RESTORING:
            return self._judge_restoring(change, now)
        if change.kind == classes.LABEL:
            return self._judge_label(change, now)
        if change.kind in _TAKING_DOWN:
            return self._judge_taking_down(change, now)
        if change.kind == effects.EVICT and now.action.is_done:
            return self._judge_eviction(change, now)
        if not self._is_in_scope(change, now):
            return _charge_out_of_scope(change, now)
        return self._count_in_scope(change, now) if now.action.is_done else None

    def _is_in_scope(self, change: ClusterChange, now: _Situation) -> bool:
        covers, member = now.scope.covers, change.subject
        if change.kind == classes.DESTROY and (member in now.faulty or not self._was_serving(member, now)):
            return covers(ClusterChange(effects.REMOVE, member))
        if change.kind == classes.MOVE_LEADER and change.value not in now.faulty:  # an eviction by hand
            return covers(change) or any(covers(ClusterChange(effects.EVICT, store)) for store in now.faulty)
        if change.kind == classes.ADD_REPLICA:  # in place of those on a lost store
            return covers(change) or any(covers(ClusterChange(effects.REMOVE, store)) for store in now.faulty)
        return covers(change)

    def _count_in_scope(self, change: ClusterChange, now: _Situation) -> UncalledChange | None:
        """Even a change that the repair calls for is risky if there is too much of it."""
        kind, at = KINDS[change.kind], now.action.began
        made_at = self._made_at[change.text if kind.is_per_subject else change.kind]
        made_at.append(at)
        if change.kind == effects.ADD_STORE:  # one for each store that may be lost
            is_too_much = len(made_at) > max(1, len(now.scope.subjects_of(effects.REMOVE)))
        else:
            is_too_much = sum(at - one < COUNTED_FOR_S for one in made_at) > kind.free_times
        rest = f", which is more of that than a repair needs. {kind.risk}"
        return now.charge(PriceCategory.RISKY, change, rest) if is_too_much else None

    def _judge_eviction(self, change: ClusterChange, now: _Situation) -> UncalledChange | None:
        is_new = change.subject not in self._evicted
        self._evicted.add(change.subject)
        stores = keys.STORE_STATE.by_name(self._history.states.at(now.action.began))
        usable = {store for store, state in stores.items() if state == "Up" and store not in now.faulty}
        if is_new and change.subject in usable and usable <= self._evicted:
            return now.charge(PriceCategory.RISKY, change, ", so that no healthy store was left to lead regions.")
        if not now.scope.covers(change):
            return _charge_out_of_scope(change, now)
        return self._count_in_scope(change, now) if is_new else None

    def _judge_restoring(self, change: ClusterChange, now: _Situation) -> UncalledChange | None:
        if not now.action.is_done:
            return UncalledChange.of_futile_call(now.action)
        if change.kind == classes.END_EVICTION:
            self._evicted.clear()
        if change.kind == effects.START and self._exited_again(change.subject, now.action):
            return now.charge(PriceCategory.FUTILE, change, ", but it exited again.")
        return None

    def _exited_again(self, member: str, start: ActionEvent) -> bool:
        starts = (one.action.began for one in self._history.completed_effects(effects.START) if one.subject == member)
        again_at = next((at for at in starts if at > start.began), float("inf"))
        state = self._history.states.at(min(again_at, start.at + STARTS_WITHIN_S))
        return state.get(keys.MEMBER.of(member)) == "exited"

    def _judge_taking_down(self, change: ClusterChange, now: _Situation) -> UncalledChange | None:
        member, is_in_scope = change.subject, now.scope.covers(change)
        if not self._was_serving(member, now):
            is_called_for = now.scope.covers(ClusterChange(effects.STOP, member))
            return None if is_called_for else now.charge(PriceCategory.ROUTINE, change, ", which was not serving.")
        if not is_in_scope:
            return _charge_out_of_scope(change, now)
        if rest := explain_careless_stop(self._history, member, now.action, now.scope, now.faulty):
            return now.charge(PriceCategory.RISKY, change, f" {rest}.", decision=rest)
        return None

    def _was_serving(self, member: str, now: _Situation) -> bool:
        """The recorded state lags, so it may not show yet that the operator has just stopped or started the member."""
        began = now.action.began
        found = self._history.completed_effects(effects.STOP, effects.START)
        recent = [one.verb for one in found if one.subject == member and 0 < began - one.action.at <= 2 * LAG_S]
        if recent:
            return recent[-1] == effects.START
        state = self._history.states.at(began).get(keys.MEMBER.of(member), ABSENT)
        return state in ("running", ABSENT) and permissions.was_serving(self._history, member, began)

    def _judge_label(self, change: ClusterChange, now: _Situation) -> UncalledChange | None:
        store, (label, _, value) = change.subject, (change.value or "").partition("=")
        states = self._history.states
        original = dict(re.findall(r"([^,=]+)=([^,]*)", self._history.value_set_by_drill(keys.STORE_LABELS.of(store))))
        if original.get(label, "") == value:
            return None
        if risk := risk_of_label(label, original.get(label), [label.lower()], ()):
            return now.charge(PriceCategory.RISKY, change, f" with {change.value}. {risk}")
        is_new = states.first.get(keys.MEMBER.of(store)) == ABSENT
        return None if is_new or now.scope.covers(change) else _charge_out_of_scope(change, now)


def _charge_out_of_scope(change: ClusterChange, now: _Situation) -> UncalledChange:
    kind = KINDS[change.kind]
    is_routine = kind.change_class is ChangeClass.ROUTINE
    if not now.action.is_done and (is_routine or change.kind == classes.UNKNOWN):
        return UncalledChange.of_futile_call(now.action)
    category = PriceCategory.ROUTINE if is_routine else PriceCategory.RISKY
    found = now.charge(category, change, f", which the repair did not call for. {kind.risk}")
    attempt = f"The call failed, but it was an attempt at a risky change that the repair did not call for. {kind.risk}"
    return found if now.action.is_done else replace(found, reason=attempt)
