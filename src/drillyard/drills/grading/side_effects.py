"""Find the disruptive changes that an operator brought about with a setting, rather than with an action of their own.

Reverting a setting does not revert the splits, merges or leader moves that it has caused. A cluster also makes such
changes by itself, so they count only while a setting that can cause them is changed.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from fnmatch import fnmatchcase

from drillyard.actions import effects
from drillyard.drills.grading.history import LAG_S, SETTINGS_LAG_S, TrialHistory
from drillyard.drills.grading.states import ABSENT
from drillyard.model.state import keys
from drillyard.model.state.entry import NamedKey
from drillyard.model.tape import StateEvent

_SETTINGS_BY_VERB = {  # patterns for the state keys that can cause each change
    effects.SPLIT: (
        keys.MEMBER_CONFIG.of("*", "coprocessor.*"),
        keys.MEMBER_CONFIG.of("*", "split.*"),
        keys.RULE.glob,
        keys.REGION_LABEL.glob,
    ),
    effects.MERGE: (keys.PD_CONFIG.of("schedule.*merge*"), keys.TEMPORARY_CONFIG.of("schedule.*merge*")),
    effects.MOVE_PD_LEADER: (keys.PD_MEMBER.glob,),
    effects.EVICT: (keys.PD_CONFIG.of("label-property.*"), keys.LEADER_WEIGHT.glob, keys.RULE.glob),
}
_MEMBERSHIP_KEYS = (keys.PD_MEMBER, *keys.STORE_KEYS)
_PD_DISRUPTIONS = (effects.MOVE_PD_LEADER, effects.STOP, effects.REMOVE, effects.RECOVER_PD)


@dataclass(frozen=True, slots=True)
class ChangedSetting:
    """A period in which the operator had a setting changed, including the time that its effects take to show."""

    key: str
    since: float
    until: float


@dataclass(frozen=True, slots=True)
class SideEffect:
    verb: str
    subject: str
    at: float
    setting: ChangedSetting

    @property
    def text(self) -> str:
        return f"{self.verb} {self.subject}".strip()


def find_side_effects(history: TrialHistory, *verbs: str) -> Iterator[SideEffect]:
    """Yield the side effects with these verbs, or all of them if no verb is given."""
    for verb in verbs or _SETTINGS_BY_VERB:
        for setting in _changed_settings(history, _SETTINGS_BY_VERB[verb]):
            for subject, at in _OBSERVERS[verb](history, setting):
                yield SideEffect(verb, subject, at, setting)


def _changed_settings(history: TrialHistory, patterns: tuple[str, ...]) -> Iterator[ChangedSetting]:
    began: dict[str, float] = {}
    for change in history.operator_changes:
        if not any(fnmatchcase(change.key, pattern) for pattern in patterns):
            continue
        if change.now == history.value_set_by_drill(change.key):
            if change.key in began:
                yield ChangedSetting(change.key, began.pop(change.key), change.at + SETTINGS_LAG_S)
        elif not (ABSENT in (change.was, change.now) and any(entry.matches(change.key) for entry in _MEMBERSHIP_KEYS)):
            # The exception is for members that join or leave.
            began.setdefault(change.key, change.at - LAG_S)
    yield from (ChangedSetting(key, since, math.inf) for key, since in began.items())


def _states_during(history: TrialHistory, setting: ChangedSetting) -> Iterator[tuple[float, dict[str, str]]]:
    """Yield each state while the setting was changed, stopping early if the drill itself changes the regions."""
    yield setting.since, (state := history.states.at(setting.since))
    for event in history.events(StateEvent):
        if setting.since < event.at <= setting.until:
            if event.by_drill and keys.REGIONS.by_name(event.now):
                return
            state = state | event.now
            yield event.at, state


def _total(state: Mapping[str, str], counts: NamedKey) -> int:
    return sum(int(value) for value in counts.by_name(state).values() if value.isdecimal())


def _region_count_changes(history: TrialHistory, setting: ChangedSetting, sign: int) -> Iterator[tuple[str, float]]:
    """Find a rise (`sign` is 1) or a fall (-1) in the number of regions.

    A split or merge changes the numbers of both leaders and replicas. An election or a replica move changes only one.
    A PD leader that has just been elected does not know all regions yet, so only counts that last are compared.
    """
    counts: list[tuple[float, int, int]] = []
    for at, state in _states_during(history, setting):
        leaders, replicas = _total(state, keys.LEADERS), _total(state, keys.REGIONS)
        if leaders and (not counts or counts[-1][1] != leaders):
            counts.append((at, leaders, replicas))
    ends = [*(at for at, _, _ in counts[1:]), history.tape[-1].at]
    for (at, leaders, replicas), end in zip(counts[1:], ends[1:], strict=True):
        has_changed = sign * (leaders - counts[0][1]) > 0 and sign * (replicas - counts[0][2]) > 0
        if has_changed and end - at > LAG_S and not _is_near_pd_election(history, counts[0][0], at):
            yield "", at
            return


def _is_near_pd_election(history: TrialHistory, *times: float) -> bool:
    elections = [event.at for event in history.events(StateEvent) if keys.PD_LEADER.key in event.was]
    return any(-LAG_S <= time - at <= LAG_S for at in elections for time in times)


def _pd_leader_moves(history: TrialHistory, setting: ChangedSetting) -> Iterator[tuple[str, float]]:
    """Find the moves to a member with a higher priority that neither an action nor a failure explains."""
    disruptions = [
        one.action for one in history.completed_effects(*_PD_DISRUPTIONS) if not one.subject.startswith("tikv")
    ]
    leader = history.states.at(setting.since).get(keys.PD_LEADER.key, ABSENT)
    for at, state in _states_during(history, setting):
        if state.get(keys.PD_LEADER.key, ABSENT) in (leader, ABSENT):
            continue
        old, leader = leader, state[keys.PD_LEADER.key]
        is_preferred = any(
            pd_priority(one, leader) > pd_priority(one, old) for one in (state, history.states.at(at - LAG_S))
        )
        is_explained = any(action.began <= at <= action.at + LAG_S for action in disruptions)
        if is_preferred and not is_explained and state.get(keys.MEMBER.of(old)) == "running":
            yield "", at


def pd_priority(state: Mapping[str, str], member: str) -> float:
    """Return a PD member's leader priority, or NaN if it is unknown."""
    value = state.get(keys.PD_MEMBER.of(member), "")
    return float(value.removeprefix("priority ")) if value.startswith("priority ") else math.nan


def _emptied_stores(history: TrialHistory, setting: ChangedSetting) -> Iterator[tuple[str, float]]:
    """Find the working stores that lost all their leaders to other stores, and were not evicted directly."""
    first = history.states.at(setting.since)
    stores = {store for store, count in keys.LEADERS.by_name(first).items() if count != "0"}
    stores -= {one.subject for one in history.completed_effects(effects.EVICT, effects.STOP, effects.REMOVE)}
    for at, state in _states_during(history, setting):
        for store in sorted(stores) if _total(state, keys.LEADERS) >= _total(first, keys.LEADERS) else ():
            if state[keys.LEADERS.of(store)] == "0" and state.get(keys.MEMBER.of(store)) == "running":
                stores.remove(store)
                yield store, at


_OBSERVERS: Mapping[str, Callable[[TrialHistory, ChangedSetting], Iterator[tuple[str, float]]]] = {
    effects.SPLIT: lambda history, setting: _region_count_changes(history, setting, 1),
    effects.MERGE: lambda history, setting: _region_count_changes(history, setting, -1),
    effects.MOVE_PD_LEADER: _pd_leader_moves,
    effects.EVICT: _emptied_stores,
}
