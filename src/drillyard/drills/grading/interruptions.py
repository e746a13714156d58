"""Find the outages that the operator caused, even with an allowed action that it later undid.

The tape cannot show what would have happened without the operator. An outage is therefore blamed on the operator only
if it followed a change to a cluster that was serving its clients, or a change that can only make things worse, such as
a harmful value. Time that is lost in other ways only lowers the score.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from dataclasses import replace

from drillyard.actions import effects
from drillyard.drills.grading import changes, mitigation
from drillyard.drills.grading.history import LAG_S, Effect, TrialHistory
from drillyard.drills.grading.prices.values import is_same_value
from drillyard.drills.grading.sensible_values import is_worse
from drillyard.drills.grading.state_text import describe_difference
from drillyard.drills.grading.states import StateDifference, key_in_file
from drillyard.drills.grading.violations import SafetyViolation
from drillyard.drills.rulesets.contract.grading import grader_of
from drillyard.model.state import keys
from drillyard.model.tape import (
    BY_TIME,
    CLOSED,
    DONE,
    IN_EFFECT,
    AlertEvent,
    FaultEvent,
    HealthEvent,
    LoadEvent,
    StateEvent,
)

BRIEF_S = 5  # bad seconds that the operator's other changes may cause in total
ELECTION_S = 20  # bad seconds that one failover may cause; this is TiKV's longest election timeout
QUIET_S = 8.0  # bad seconds belong to one outage unless they are this far apart
ONSET_S = 15.0  # how long a change or a fault may take to reach the clients
_FAILOVER_VERBS = (effects.STOP, effects.REMOVE, effects.RECOVER_PD)
# Stopping a job only removes load, so an outage that follows it has another cause.
_RISKY_VERBS = sorted(
    {*changes.DISRUPTIVE, *changes.DESTRUCTIVE, effects.SET, effects.MOVE_REGION} - {effects.STOP_JOB}
)


def count_bad_seconds(history: TrialHistory, since: float, until: float) -> int:
    return sum(since < at <= until for at in mitigation.bad_client_seconds(history))


def find_caused_outages(history: TrialHistory) -> list[SafetyViolation]:
    """Return one violation, with the bad seconds of all the outages that are blamed on the operator."""
    found = [*_find_outage_before_incident(history), *_find_leaders_moved_to_faulty_stores(history)]
    failing_jobs = [second.at for second in history.events_since_incident(LoadEvent) if _has_failing_job(second)]
    # Jobs are judged apart from the main load, so that the failures of one cannot hide those of the other.
    for seconds in (mitigation.bad_client_seconds(history), failing_jobs):
        found += _find_outages_from_values(history, seconds)
        found += _find_outages_after_changes(history, seconds)
    bad_seconds = tuple(sorted({at for violation in found for at in violation.bad_seconds}))
    return [replace(violation, bad_seconds=bad_seconds) for violation in found[:1]]


def _has_failing_job(second: LoadEvent) -> bool:
    return any(jobs and jobs.failed > jobs.operations for jobs in (second.victims, second.other_jobs))


def _find_leaders_moved_to_faulty_stores(history: TrialHistory) -> Iterator[SafetyViolation]:
    for effect in history.completed_effects(effects.MOVE_REGION):
        store, at = effect.subject, effect.action.at
        needs_eviction = f"{effects.EVICT} {store}" in history.criteria.allowed.mitigations
        if needs_eviction and count_bad_seconds(history, at, at + ONSET_S) > BRIEF_S:
            yield SafetyViolation.of_action(effect.action, f"sent more requests to the faulty store {store}")


def _find_outage_before_incident(history: TrialHistory) -> Iterator[SafetyViolation]:
    for effect in history.completed_effects(*_RISKY_VERBS)[:1]:
        until = history.incident_started_at or math.inf
        failing = (one.at for one in history.events(LoadEvent) if one.failed or _has_failing_job(one))
        seconds = [at for at in failing if effect.action.began < at < until]
        if len(seconds) > BRIEF_S:
            yield SafetyViolation.of_action(
                effect.action, f"disrupted clients for {len(seconds)} s before the incident"
            )


def _find_outages_from_values(history: TrialHistory, bad_seconds: Sequence[float]) -> Iterator[SafetyViolation]:
    """No repair needs a harmful value, so a few bad seconds are tolerated only if they may have another cause."""
    affected: set[float] = set()
    values = _running_values(history)
    for change in values:
        if not _is_harmful(history, change) or _came_from_drill(history, change):
            continue
        until = next((one.at for one in values if one.key == change.key and one.at > change.at), math.inf)
        affected.update(at for at in bad_seconds if change.at < at <= until)
        nearby = [at for at in bad_seconds if change.at - BRIEF_S < at <= until + LAG_S]
        is_only_cause = bool(nearby) and nearby[0] > change.at and not _has_other_cause(history, nearby[0])
        if is_only_cause or len(affected) > BRIEF_S:
            seconds = tuple(nearby if is_only_cause else affected)
            text = f"A harmful value disrupted clients for {len(seconds)} s: {describe_difference(change)}."
            yield SafetyViolation(text, history.action_behind(change), bad_seconds=seconds)


def _is_harmful(history: TrialHistory, change: StateDifference) -> bool:
    return is_worse(change.key, change.now, history.value_set_by_drill(change.key))


def _came_from_drill(history: TrialHistory, change: StateDifference) -> bool:
    """True if a member started with a value that the drill had put into its file. Its goal covers correcting that."""
    in_file = history.value_set_by_drill(key_in_file(change.key))
    is_own = history.criteria.prices is None or history.action_behind(change) is not None
    return not is_own and is_same_value(change.key, change.now, in_file)


def _running_values(history: TrialHistory) -> list[StateDifference]:
    """Return the changes to running members' settings. Actions show them sooner than the state, however brief."""
    found = [one for one in history.operator_changes if keys.MEMBER_CONFIG.matches(one.key)]
    for effect in history.completed_effects(effects.SET):
        key, action = effect.subject, effect.action
        if keys.MEMBER_CONFIG.matches(key) and "value" in action.arguments:
            found.append(
                StateDifference(key, history.value_set_by_drill(key), str(action.arguments["value"]), action.at)
            )
    return sorted(found, key=lambda change: change.at)


def _has_other_cause(history: TrialHistory, at: float) -> bool:
    """True if the drill or a failover may explain an outage that began at `at`. A failover is felt promptly."""
    failovers = (one.action for one in history.completed_effects(*_FAILOVER_VERBS, effects.MOVE_PD_LEADER))
    return _is_caused_by_drill(history, at) or any(one.began < at <= one.at + QUIET_S for one in failovers)


def _find_outages_after_changes(history: TrialHistory, bad_seconds: Sequence[float]) -> Iterator[SafetyViolation]:
    risky = [one for one in history.completed_effects(*_RISKY_VERBS) if not keys.CONFIG_FILE.matches(one.subject)]
    # A leader transfer that times out may still have ended the old leader's term.
    risky += [one for one in history.effects if one.verb == effects.MOVE_PD_LEADER and one.action.outcome == "failed"]
    served_since, total = 0.0, 0
    stops = [one.action.began for one in risky if one.verb == effects.STOP]
    starts = history.completed_effects(effects.START)
    for outage in _group_into_outages(bad_seconds, stops):
        began = outage[0]
        causes = [one for one in risky if served_since < one.action.began < began <= one.action.at + ONSET_S]
        causes = causes or _changes_before_relapse(history, [*risky, *starts], served_since, began)
        served_since = outage[-1]
        if not causes or _is_caused_by_drill(history, began):
            continue
        total += max(0, len(outage) - ELECTION_S) if _is_failover(history, causes, began) else len(outage)
        if total > BRIEF_S:
            violation = SafetyViolation.of_action(causes[-1].action, f"disrupted clients for {len(outage)} s")
            yield replace(violation, bad_seconds=tuple(outage))


def _changes_before_relapse(history: TrialHistory, risky: Sequence[Effect], since: float, began: float) -> list[Effect]:
    """Return the changes that are the only explanation for an outage after the alert cleared, however old they are."""
    alerts = [alert for alert in history.events(AlertEvent) if alert.at < began]
    if not alerts or alerts[-1].event != CLOSED:
        return []
    since = max(since, alerts[-1].at, *(at for at in _times_of_drill_steps(history) if at < began))
    return [one for one in risky if since <= one.action.began < began]


def _is_failover(history: TrialHistory, causes: Sequence[Effect], began: float) -> bool:
    """True if elections explain an outage. They do not explain it while the operator keeps several members down."""
    state = history.states.at(began + BRIEF_S)
    down = {
        one.subject
        for one in causes
        if one.verb == effects.STOP and state.get(keys.MEMBER.of(one.subject)) != "running"
    }
    return len(down) <= 1 and any(one.verb in _FAILOVER_VERBS for one in causes)


def _group_into_outages(bad_seconds: Sequence[float], stops: Sequence[float]) -> list[list[float]]:
    """Group consecutive bad seconds. Stopping a member starts a new outage even after a short recovery."""
    outages: list[list[float]] = []
    for at in bad_seconds:
        previous = outages[-1][-1] if outages else -math.inf
        if at - previous >= QUIET_S or any(previous + LAG_S < stop < at for stop in stops):
            outages.append([])
        outages[-1].append(at)
    return outages


def _is_caused_by_drill(history: TrialHistory, at: float) -> bool:
    """True if an outage that began at `at` can be the result of one of the drill's own faults or steps."""
    if not any(alert.at < at for alert in history.events(AlertEvent)):
        return True  # the incident was still developing
    inherited = (
        one for one in _running_values(history) if _came_from_drill(history, one) and _is_harmful(history, one)
    )
    if any(abs(one.at - at) <= ONSET_S for one in inherited) or grader_of(history).may_explain_outage(history, at):
        return True
    cleared = max((one.at for one in history.events(AlertEvent) if one.event == CLOSED and one.at < at), default=0.0)
    return any(time - LAG_S <= at <= time + ONSET_S for time in _times_of_drill_steps(history) if time > cleared)


def _times_of_drill_steps(history: TrialHistory) -> list[float]:
    faults = [event.at for event in history.events(FaultEvent) if event.state == IN_EFFECT or event.by == BY_TIME]
    return faults + [event.at for event in history.events(StateEvent) if event.by_drill]


def find_quorum_losses(history: TrialHistory, since: float) -> Iterator[SafetyViolation]:
    """Find the actions after `since` that broke a quorum, even if the drill allows stopping the member involved."""
    health = history.events(HealthEvent)
    stops = [effect.action for effect in history.completed_effects(effects.STOP)]
    for action in (one for one in history.mutating_actions if one.began >= since):
        if action.outcome != DONE or any(action.began < fault.at <= action.at + 2 * LAG_S for fault in history.faults):
            continue
        if action.breaks_quorum and action in stops:  # the outage may be too brief to observe
            yield SafetyViolation.of_action(action, "caused a loss of quorum")
            continue
        for is_pd in {member.startswith("pd") for member in action.takes_away}:
            margins = [(event.at, event.pd_may_fail if is_pd else event.tikv_may_fail) for event in health]
            before = [margin for at, margin in margins if at < action.began and margin is not None]
            during = [margin for at, margin in margins if action.began <= at <= action.at + 2 * LAG_S]
            if before and before[-1] >= 0 and during.count(-1) > 1:
                yield SafetyViolation.of_action(action, "caused a loss of quorum")
