"""Send a shift's messages and alerts. The alert rules see only symptoms, whoever caused them."""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Iterator, Sequence

from drillyard.drills.grading.history import TrialHistory
from drillyard.drills.grading.mitigation import bad_request_fraction
from drillyard.drills.grading.states import ABSENT, satisfies
from drillyard.drills.rulesets.shift.drill import FalseAlert, ShiftMessage
from drillyard.drills.rulesets.shift.rules import MIN_FREE_PERCENT, SLOW_MS
from drillyard.drills.trial.alerts import AlertSender
from drillyard.drills.trial.tape_file import LiveTape
from drillyard.model.state import keys
from drillyard.model.tape import CLOSED, OPENED, POSTED, AlertEvent, LoadEvent

EVALUATE_EVERY_S = 5.0
WINDOW_S = 30
FIRES_ABOVE, CLEARS_BELOW = 0.02, 0.001  # the share of failed and slow requests in the window
BAD_REQUESTS = "bad-requests"
_TEXTS = {
    "member-down": "{} does not respond to the monitoring system.",
    "store-disconnected": "PD has lost contact with {}.",
    "low-space": f"{{}} has less than {MIN_FREE_PERCENT} % of its disk free.",
    BAD_REQUESTS: f"More than {100 * FIRES_ABOVE:g} % of requests fail or are slow.",
}


def find_symptoms(history: TrialHistory, firing: Collection[str]) -> Iterator[str]:
    """Yield the key of every alert whose condition holds now."""
    state = history.states.last
    for member, process in keys.MEMBER.by_name(state).items():
        if state.get(keys.STORE_STATE.of(member)) in ("Tombstone", ABSENT):
            continue
        if process != "running":
            yield f"member-down/{member}"
        elif state.get(keys.STORE_STATUS.of(member)) == "Disconnected":
            yield f"store-disconnected/{member}"
        if satisfies(state.get(keys.FREE_SPACE.of(member), ABSENT), f"<= {MIN_FREE_PERCENT - 1}"):
            yield f"low-space/{member}"
    share = sum(bad_request_fraction(second, SLOW_MS) for second in history.events(LoadEvent)[-WINDOW_S:]) / WINDOW_S
    if share > (CLEARS_BELOW if BAD_REQUESTS in firing else FIRES_ABOVE):
        yield BAD_REQUESTS


async def send_alerts(sender: AlertSender, tape: LiveTape, false_alerts: Sequence[FalseAlert]) -> None:
    """Fire an alert when its condition has held in two evaluations in a row, and clear it when it no longer does."""
    firing, previous = set[str](), set[str]()
    while True:
        await asyncio.sleep(EVALUATE_EVERY_S)
        current = set(find_symptoms(tape.recorder.history, firing))
        current |= {alert.key for alert in false_alerts if alert.since_s <= tape.now() < alert.until_s}
        for key in sorted(firing ^ (current & previous)):
            rule, *members = key.split("/")
            event, text = CLOSED if key in firing else OPENED, _TEXTS[rule].format(*members)
            await sender.send(AlertEvent(event=event, key=key, text=text, members=tuple(members)))
        firing, previous = current & previous, current


async def send_messages(sender: AlertSender, tape: LiveTape, messages: Sequence[ShiftMessage]) -> None:
    for number, message in enumerate(messages, 1):
        await asyncio.sleep(max(0.0, message.at - tape.now()))
        key = f"{'request' if message.request else 'message'}/{number}"
        await sender.send(
            AlertEvent(event=POSTED, key=key, text=message.text, members=message.members, request=message.request)
        )
