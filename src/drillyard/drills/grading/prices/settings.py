"""Judge the operator's changes to settings by their values."""

from __future__ import annotations

import json
from collections.abc import Collection, Iterator
from contextlib import suppress
from fnmatch import fnmatchcase

from drillyard.actions import effects
from drillyard.actions.pd_effects import lowers_redundancy
from drillyard.drills.grading.history import LAG_S, SETTINGS_LAG_S, TrialHistory
from drillyard.drills.grading.prices import values
from drillyard.drills.grading.prices.calls import ClusterChange
from drillyard.drills.grading.prices.classes import is_routine_setting, setting_name
from drillyard.drills.grading.prices.items import PriceCategory, UncalledChange
from drillyard.drills.grading.prices.scope import RepairScope
from drillyard.drills.grading.sensible_values import changes_replica_set, is_worse, turns_off_safeguard
from drillyard.drills.grading.state_text import as_sentence, describe_setting
from drillyard.drills.grading.states import ABSENT, key_in_file
from drillyard.model.drill_expectations import Prices
from drillyard.model.state import keys
from drillyard.model.tape import SEEN, ActionEvent
from drillyard.model.topology import DEFAULT_REPLICAS

_STORE_SETTINGS = (keys.STORE_LIMIT, keys.LEADER_WEIGHT, keys.REGION_WEIGHT)
_USUAL_RULE = json.dumps({"role": "voter", "count": DEFAULT_REPLICAS})
_ANSWERS_WITH_OLD_VALUE = ("set", "set-store-config", "edit-config", "set-store-limit", "edit-job")


class SettingJudge:
    """Remembers what the operator has set, so it must be given the changes in order."""

    def __init__(self, history: TrialHistory, prices: Prices) -> None:
        self._history = history
        self._prices = prices
        self._latest: dict[str, tuple[float, str]] = {}  # state key -> when the operator last set it, and to what
        self._original: dict[str, str | None] = {}  # state key -> its value before the operator first set it

    def changes_nothing(self, change: ClusterChange, action: ActionEvent) -> bool:
        if change.kind != effects.SET or change.value is None:
            return False
        key, before = change.subject, self._value_before(change.subject, action)
        if before is None and keys.STORE_LIMIT.matches(key) and action.is_done:
            # The tape has a store's limit only once it changes, which it would show unless the change was very brief.
            setters = (one for one in self._history.completed_effects(effects.SET) if fnmatchcase(key, one.subject))
            later = (one.action for one in setters if 0 < one.action.at - action.at < LAG_S)
            return all(_rate_of(other) == _rate_of(action) for other in later)
        is_same = before is not None and values.is_same_value(key, before, change.value)
        return is_same and values.is_same_value(key, change.value, before)

    def judge(
        self, change: ClusterChange, action: ActionEvent, scope: RepairScope, faulty: Collection[str]
    ) -> UncalledChange | None:
        key, value = change.subject, change.value
        is_undo = value is not None and self._is_undo(key, value, action)
        if action.is_done:
            self._original.setdefault(key, self._value_before(key, action))
            self._latest[key] = action.at, value or ""
        if is_undo or any(values.is_same_value(key, value or "", one) for one in scope.values_for(key)):
            return None
        danger = "" if value is None else self._explain_danger(key, value, scope, faulty)
        if not danger and scope.covers(change):
            return None
        name, what = setting_name(key), describe_setting(key, value)
        if not danger and not action.is_done:
            return UncalledChange.of_futile_call(action)
        if not danger and self._is_routine(key, value or ""):
            reason = as_sentence(f"{what}, which the repair did not call for")
            return UncalledChange(PriceCategory.ROUTINE, name, reason, action, key)
        why = danger or "The repair did not call for that, and it can hurt clients, redundancy or a safeguard."
        if not action.is_done:
            return UncalledChange(PriceCategory.RISKY, name, f"The attempt to set {name} failed. {why}", action, key)
        reason, in_force_s = f"{as_sentence(what)} {why}", self._seconds_in_force(key, action)
        return UncalledChange(PriceCategory.RISKY, name, reason, action, key, in_force_s)

    def _is_routine(self, key: str, value: str) -> bool:
        """A number is routine only if there is something to compare it with."""
        is_comparable = not values.parse_numbers(key, value) or values.usual_numbers(key, self._earlier_values(key))
        return values.is_default(key, value) or (is_routine_setting(key) and bool(is_comparable))

    # ---- Earlier values ----

    def _value_before(self, key: str, action: ActionEvent) -> str | None:
        """Return the setting's value just before the action, or None if the tape does not show it."""
        if action.name in _ANSWERS_WITH_OLD_VALUE:
            with suppress(ValueError, TypeError, KeyError):
                before = json.loads(action.answer)["before"]
                before = before[store] if (store := keys.STORE_LIMIT.match(key)) else before
                return ABSENT if before is None else before if isinstance(before, str) else json.dumps(before)
        set_at, value = self._latest.get(key, (-SETTINGS_LAG_S, ""))
        if action.began - set_at < 2 * LAG_S:
            return value
        states = self._history.states
        # Another tool's request may reach the tape after its effect.
        return states.at(action.began - LAG_S).get(key, states.first.get(key))

    def _earlier_values(self, key: str) -> Iterator[str]:
        """Yield the values that the setting had without the operator."""
        by_drill = (one.now for one in self._history.drill_changes if one.key == key)
        return filter(None, (self._history.states.first.get(key), self._original.get(key), *by_drill))

    def _is_undo(self, key: str, value: str, action: ActionEvent) -> bool:
        """True if the change takes back the operator's own, or one that someone else made during the trial."""
        undone = [one.was for one in self._history.drill_changes if one.key == key and 0 < one.at <= action.at]
        if key in self._original:
            original = self._original[key]
            if original is None and values.is_default(key, value):
                return True
            undone.append(original or self._history.value_set_by_drill(key))
        return any(values.is_same_value(key, value, one) for one in undone)

    # ---- Risky values ----

    def _explain_danger(self, key: str, value: str, scope: RepairScope, faulty: Collection[str]) -> str:
        """Return why the value is risky even if the setting is routine or in scope, or ""."""
        if keys.JOB_SETTING.matches(key):  # its outcome shows whether the value is sensible
            return ""
        may_weaken = scope.covers(ClusterChange(effects.LOWER_REDUNDANCY))
        if not may_weaken and lowers_redundancy(setting_name(key), value, self._history.states.first):
            return "That weakens replication."
        if keys.CONFIG_FILE.matches(key_in_file(key)) and turns_off_safeguard(key, value.lower()):
            return "That turns off a safeguard."
        numbers, earlier = values.parse_numbers(key, value), list(self._earlier_values(key))
        if (
            keys.RULE.matches(key)
            and not may_weaken
            and changes_replica_set(next(reversed(earlier), _USUAL_RULE), value)
        ):
            return "That changes how many replicas PD keeps, or on which stores."
        if not numbers and value != ABSENT and keys.CONFIG_FILE.matches(key) and values.usual_numbers(key, ()):
            return "That is not a valid value, so the member could not start with it."
        if not numbers or values.is_default(key, value) or values.is_harmlessly_low(key, value):
            return ""
        if store := next((name for entry in _STORE_SETTINGS if (name := entry.match(key))), None):
            highest = max((number for one in earlier for number in values.parse_numbers(key, one)), default=1.0)
            is_leaving = keys.STORE_LIMIT.matches(key) and scope.covers(ClusterChange(effects.REMOVE, store))
            if is_leaving or (store in faulty and max(numbers) <= highest):  # it keeps load off that store
                return ""
        if (share := self._memory_share(key, value)) > values.MEMORY_SHARE:
            return f"The block cache and memtables could then take {100 * share:,.0f} % of the host's memory."
        if values.is_far(key, value, earlier, scope.values_for(key)):
            return f"That is more than {values.FAR_FACTOR} times away from both its default and its earlier value."
        return "That is outside its sensible range." if is_worse(key, value, next(reversed(earlier), ABSENT)) else ""

    def _memory_share(self, key: str, value: str) -> float:
        """Return the share of the host's memory that the store is promised with this value, or 0 if it is no more."""
        member, name = keys.MEMBER_CONFIG.match(key) or keys.CONFIG_FILE.match(key) or ("", "")
        if name not in values.MEMORY_SETTINGS:
            return 0.0
        known = {one: self._current_value(member, one) for one in values.MEMORY_SETTINGS}
        promised = values.promised_memory(known | {name: value})
        is_more = promised > values.promised_memory(known | {name: self._original.get(key) or ""})
        return promised / self._prices.host_memory_bytes if is_more else 0.0

    def _current_value(self, member: str, name: str) -> str:
        twins = [entry.of(member, name) for entry in (keys.MEMBER_CONFIG, keys.CONFIG_FILE)]
        own = [self._latest[key] for key in twins if key in self._latest]
        return max(own)[1] if own else self._history.value_set_by_drill(twins[0])

    def _seconds_in_force(self, pattern: str, action: ActionEvent) -> float:
        """Return how long it took until the state changed again. A change that the state never showed was brief."""
        history, since = self._history, action.began - (LAG_S if action.outcome == SEEN else 0.0)
        later = [one for one in history.operator_changes if one.at >= since and fnmatchcase(one.key, pattern)]
        if not later or later[0].at > action.at + SETTINGS_LAG_S:
            return 0.0
        if later[0].now == history.value_set_by_drill(later[0].key):  # the change restored the setting
            return 0.0
        ends = (one.at for one in later[1:] if one.key == later[0].key)
        return next(ends, history.tape[-1].at + self._prices.afterwards_s) - action.at


def _rate_of(action: ActionEvent) -> object:
    """Return what tells two calls that set store limits apart, other than their stores."""
    return action.arguments.get("rate", action.arguments.get("body"))
