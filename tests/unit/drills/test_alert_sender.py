"""Tests of which of the health watcher's incidents become alerts."""

import asyncio
from types import SimpleNamespace

import pytest

from drillyard.drills.trial.alerts import AlertSender
from drillyard.model.tape import OPENED, AlertEvent
from drillyard.operators.session import OperatorSession


@pytest.mark.parametrize(
    ("members", "keys"),
    [(None, ["slow-requests", "pd-down/pd0", "store-down/tikv0"]), ({"tikv0"}, ["store-down/tikv0"])],
)
def test_the_guided_drill_alerts_only_about_its_own_member(members, keys):
    recorded, session = [], OperatorSession(SimpleNamespace(), {})
    session.alerting_members = members

    async def forward():
        sender = AlertSender(session, SimpleNamespace(add=recorded.append))
        async with sender.hold_alerts():
            for key in ("slow-requests", "pd-down/pd0", "store-down/tikv0"):
                incident = AlertEvent(event=OPENED, key=key, text=key, members=tuple(key.split("/")[1:]))
                await sender.forward_incident(incident)

    asyncio.run(forward())
    assert [alert.key for alert in recorded] == keys
