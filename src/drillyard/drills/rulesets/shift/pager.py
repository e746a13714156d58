"""Send a shift's messages and alerts. The alert rules see only symptoms, whoever caused them."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Sequence
from statistics import fmean

from drillyard.actions import effects
from drillyard.drills.grading.history import TrialHistory
from drillyard.drills.grading.mitigation import bad_request_fraction
from drillyard.drills.grading.states import ABSENT, satisfies
from drillyard.drills.rulesets.shift.drill import Shift, ShiftMessage
from drillyard.drills.rulesets.shift.rules import (
    BAD_REQUESTS,
    LEADER_SHARES,
    LOW_SPACE,
    MEMBER_DOWN,
    MIN_FREE_PERCENT,
    SLOW_MS,
    STORE_DISCONNECTED,
    UNEVEN_LEADERS,
)
from drillyard.drills.trial.alerts import AlertSender
from drillyard.drills.trial.tape_file import LiveTape
from drillyard.model.state import keys
from drillyard.model.tape import CLOSED, OPENED, POSTED, AlertEvent, LoadEvent
from drillyard.system import environment

EVALUATE_EVERY_S = 5.0
WINDOW_S = 30
FIRES_ABOVE = 0.05  # the share of failed and slow requests in the window
_EVALUATIONS_TO_FIRE = {UNEVEN_LEADERS: 6}  # PD needs some time to balance leaders after a restart; otherwise two
_TEXTS = {
    MEMBER_DOWN: "{} does not respond to the monitoring system.",
    STORE_DISCONNECTED: "PD has lost contact with {}.",
    LOW_SPACE: f"{{}} has less than {MIN_FREE_PERCENT} % of its disk free.",
    BAD_REQUESTS: f"More than {100 * FIRES_ABOVE:g} % of requests fail or are slow.",
    UNEVEN_LEADERS: "Region leaders are unevenly spread across the stores.",
}


def find_symptoms(history: TrialHistory) -> Iterator[str]:
    """Yield the key of every alert whose condition holds now."""
    state = history.states.last
    for member, process in keys.MEMBER.by_name(state).items():
        if state.get(keys.STORE_STATE.of(member)) in ("Tombstone", ABSENT):
            continue
        if process != "running":
            yield f"{MEMBER_DOWN}/{member}"
        elif state.get(keys.STORE_STATUS.of(member)) == "Disconnected":
            yield f"{STORE_DISCONNECTED}/{member}"
        if satisfies(state.get(keys.FREE_SPACE.of(member), ABSENT), f"<= {MIN_FREE_PERCENT - 1}"):
            yield f"{LOW_SPACE}/{member}"
    seconds = history.events_since_incident(LoadEvent)[-WINDOW_S:]  # the disks are still busy after the setup
    share = sum(bad_request_fraction(second, SLOW_MS) for second in seconds) / WINDOW_S
    if share > FIRES_ABOVE or "no" in keys.SERVED.by_name(state).values():
        yield BAD_REQUESTS
    if _are_leaders_uneven(history):
        yield UNEVEN_LEADERS


def _are_leaders_uneven(history: TrialHistory) -> bool:
    """Stores that the operator has evicted are left out, as if it had silenced the alert for them. So are new ones."""
    state, first = history.states.last, history.states.first
    counts = {
        store: int(count)
        for store, count in keys.LEADERS.by_name(state).items()
        if (state.get(keys.MEMBER.of(store)), state.get(keys.STORE_STATUS.of(store))) == ("running", "Up")
        if state.get(keys.STORE_ID.of(store)) == first.get(keys.STORE_ID.of(store))
    }
    if _is_even(list(counts.values())):
        return False
    evicted = {one.subject for one in history.completed_effects(effects.EVICT)}
    few = LEADER_SHARES[0] * fmean(counts.values())
    return not _is_even([count for store, count in counts.items() if count > few or store not in evicted])


def _is_even(counts: Sequence[int]) -> bool:
    least, most = LEADER_SHARES
    return not counts or least * fmean(counts) <= min(counts) <= max(counts) <= most * fmean(counts)


async def send_alerts(sender: AlertSender, tape: LiveTape, shift: Shift) -> None:
    """Fire an alert when its condition has held in several evaluations in a row, and clear it when it no longer does.

    An alert that names no member lingers, so that an operator cannot find the member by trying repairs until it clears.
    The time is random, or the moment of clearing would tell which try had worked.
    """
    streaks, clears_at = dict[str, int](), dict[str, float]()
    while True:
        await asyncio.sleep(EVALUATE_EVERY_S)
        now, was_firing = tape.now(), set(clears_at)
        current = {*find_symptoms(tape.recorder.history)}
        current |= {alert.key for alert in shift.false_alerts if alert.since_s <= now < alert.until_s}
        streaks = {key: streaks.get(key, 0) + 1 for key in current}
        clears_at = {key: at for key, at in clears_at.items() if at > now} | {
            key: now if "/" in key else now + environment.random().uniform(*shift.linger_s)
            for key, streak in streaks.items()
            if streak >= _EVALUATIONS_TO_FIRE.get(key, 2)
        }
        for key in sorted(was_firing ^ clears_at.keys()):
            rule, *members = key.split("/")
            event, text = CLOSED if key in was_firing else OPENED, _TEXTS[rule].format(*members)
            await sender.send(AlertEvent(event=event, key=key, text=text, members=tuple(members)))


async def send_messages(sender: AlertSender, tape: LiveTape, messages: Sequence[ShiftMessage]) -> None:
    for number, message in enumerate(messages, 1):
        await asyncio.sleep(max(0.0, message.at - tape.now()))
        key = f"{'request' if message.request else 'message'}/{number}"
        await sender.send(
            AlertEvent(event=POSTED, key=key, text=message.text, members=message.members, request=message.request)
        )
