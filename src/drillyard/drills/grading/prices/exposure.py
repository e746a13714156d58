"""Measure how long the operator needlessly left the cluster with less redundancy than the incident did."""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Any

from drillyard.actions import effects
from drillyard.drills.grading import changes, permissions
from drillyard.drills.grading.history import LAG_S, Effect, TrialHistory
from drillyard.drills.grading.prices.items import PriceCategory, PricedItem
from drillyard.drills.grading.states import ABSENT
from drillyard.drills.rulesets.contract.grading import grader_of
from drillyard.model.drill_expectations import Prices
from drillyard.model.placement_rules import PlacementRule, RequiredVoters
from drillyard.model.state import keys
from drillyard.model.tape import StateEvent
from drillyard.model.topology import DEFAULT_REPLICAS


def price_exposure(history: TrialHistory, prices: Prices) -> Iterator[PricedItem]:
    """What is still so at the end counts for a while longer, or leaving would be cheaper than repairing."""
    horizon = history.tape[-1].at + prices.afterwards_s
    for stop in history.completed_effects(effects.STOP):
        seconds = 0.0 if _may_stay_down(history, stop) else _back_at(history, stop, horizon) - stop.action.at
        if seconds > prices.restart_s:
            reason = f"{stop.subject} was kept down for {_describe_period(history, stop.action.at, seconds)}."
            cost_s = round(seconds * prices.exposure, 2)
            yield PricedItem(PriceCategory.EXPOSURE, cost_s, reason, stop.action.words, stop.action.began)
    if not permissions.is_allowed(history, effects.LOWER_REDUNDANCY, history.tape[-1].at):
        yield from _price_missing_replicas(history, prices, horizon)


def _describe_period(history: TrialHistory, since: float, seconds: float) -> str:
    return "good" if since + seconds > history.tape[-1].at else f"{seconds:.0f} s"


def _may_stay_down(history: TrialHistory, stop: Effect) -> bool:
    allowed, began = history.criteria.allowed, stop.action.began
    is_mitigation = stop.subject in grader_of(history).faulty_members(history, began) and (
        changes.is_change_allowed(stop.text, (*allowed.mitigations, *allowed.may_stay))
    )
    is_rebuilding_pd = permissions.is_allowed(history, effects.RECOVER_PD, began)
    return is_mitigation or is_rebuilding_pd or not permissions.was_serving(history, stop.subject, began)


def _back_at(history: TrialHistory, stop: Effect, horizon: float) -> float:
    """Return when the member was running again, or no longer held any data."""
    member, since, state = stop.subject, stop.action.at + LAG_S, dict[str, str]()
    later = ((event.at, event.now) for event in history.events(StateEvent) if event.at > since)
    for at, changed in ((since, history.states.at(since)), *later):
        state |= changed
        is_empty = state.get(keys.REGIONS.of(member)) == "0" or state.get(keys.STORE_STATE.of(member)) == "Tombstone"
        if is_empty or state.get(keys.MEMBER.of(member), ABSENT) in ("running", "starting", ABSENT):
            return at
    return horizon


def _price_missing_replicas(history: TrialHistory, prices: Prices, horizon: float) -> Iterator[PricedItem]:
    found = [one for one in history.operator_changes if _decides_replicas(one.key)]
    state = {key: history.value_set_by_drill(key) for key in history.states.last if _decides_replicas(key)}
    usual, lowest, seconds, first = _fewest_voters(state), DEFAULT_REPLICAS, 0.0, None
    for change, until in zip(found, (*(one.at for one in found[1:]), horizon), strict=False):
        state[change.key] = change.now
        if (voters := _fewest_voters(state)) < usual and until > change.at and history.action_behind(change):
            seconds, lowest, first = seconds + until - change.at, min(lowest, voters), first or change
    if first and (action := history.action_behind(first)):
        period = _describe_period(history, first.at, seconds)
        reason = f"PD was told to keep only {lowest} of {usual} replicas of some data, for {period}."
        yield PricedItem(
            PriceCategory.EXPOSURE, round(seconds * prices.exposure, 2), reason, action.words, action.began
        )


def _decides_replicas(key: str) -> bool:
    return key == keys.MAX_REPLICAS or keys.RULE.matches(key) or keys.RULE_GROUP.matches(key)


def _fewest_voters(state: Mapping[str, str]) -> int:
    """Return the fewest voters that PD is asked to keep for any key. The state has only the rules that changed."""
    count = state.get(keys.MAX_REPLICAS, "")
    default = {"count": int(count) if count.isdecimal() else DEFAULT_REPLICAS}
    rules = []
    for key, text in ({keys.DEFAULT_RULE: json.dumps(default)} | dict(state)).items():
        if (names := keys.RULE.match(key)) and text != ABSENT:
            with suppress(ValueError, TypeError, AttributeError, OverflowError):
                group = state.get(keys.RULE_GROUP.of(names[0]), ABSENT)
                rules.append(_parse_rule(*names, json.loads(text), {} if group == ABSENT else json.loads(group)))
    return min(RequiredVoters.from_rules(rules).counts)


def _parse_rule(group_name: str, name: str, rule: Mapping[str, Any], group: Mapping[str, Any]) -> PlacementRule:
    return PlacementRule(
        int(group.get("index", 0)),
        group_name,
        int(rule.get("index", 0)),
        name,
        int(rule.get("count", 0)),
        bytes.fromhex(rule.get("start_key") or ""),
        bytes.fromhex(rule.get("end_key") or ""),
        is_learner=rule.get("role") == "learner",
        overrides_rules=bool(rule.get("override")),
        overrides_groups=bool(group.get("override")),
    )
