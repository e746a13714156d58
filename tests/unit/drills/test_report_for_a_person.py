"""Tests of what a report adds for a person: the commands for a real cluster, and the score to expect."""

from dataclasses import replace

import pytest

from drillyard.actions.table import all_actions
from drillyard.drills.grading.history import TrialHistory
from drillyard.drills.reports.html_report import render_report
from drillyard.drills.reports.person_score import format_score_range, measure_cost_per_second
from drillyard.drills.reports.real_commands import real_command
from drillyard.model.tape import OPENED, ActionEvent, AlertEvent, FaultEvent, LoadEvent
from tests.support.html_page import Page
from tests.support.trial_tapes import tape

PD_CTL = 'pd-ctl -u "$PD" '
STORE = {"member": "tikv1"}


def test_every_change_has_a_command():
    for action in all_actions().values():
        arguments = {parameter.name: "x" for parameter in action.parameters}
        assert bool(real_command(action.name, arguments)) == action.changes, action.name


@pytest.mark.parametrize(
    ("action", "arguments", "command"),
    [
        ("evict-leaders", STORE, PD_CTL + 'scheduler add evict-leader-scheduler "$TIKV1_ID"'),
        ("add-scheduler", {"scheduler": "s", "member": None}, PD_CTL + "scheduler add s"),
        ("set", {"setting": "replication.max-replicas", "value": 5}, PD_CTL + "config set max-replicas 5"),
        ("set-store-limit", {"rate": 30}, PD_CTL + "store limit all 30"),
        ("set-label", STORE | {"key": "zone", "value": "a b"}, PD_CTL + "store label \"$TIKV1_ID\" 'zone=a b'"),
        ("set-label", STORE | {"key": "zone"}, PD_CTL + 'store label "$TIKV1_ID" zone --delete'),
        ("remove-failed-stores", {"members": "a, b"}, PD_CTL + 'unsafe remove-failed-stores "$A_ID,$B_ID"'),
        ("pd-recover", {"member": "pd0"}, 'pd-recover -from-old-member -endpoints "$PD0_URL"'),
        (
            "set-store-config",
            STORE | {"setting": "a.b", "value": "4"},
            """curl -sS -X POST "$TIKV1_STATUS/config?persist=false" -d '{"a.b": 4}'""",
        ),
        (
            "pd-send",
            {"method": "POST", "path": "/store/<tikv1>/x", "body": '{"id": "<tikv2>"}'},
            """curl -sS -X POST "$PD"/pd/api/v1/store/"$TIKV1_ID"/x -d '{"id": '"$TIKV2_ID"'}'""",
        ),
        ("stop-job", {"job": "a\nb"}, "# Ask the owner of 'a b' to stop it."),
    ],
)
def test_commands(action, arguments, command):
    assert real_command(action, arguments) == command


def test_only_a_person_gets_commands_and_an_estimate():
    first, *rest = tape()
    by_person = Page(render_report([[replace(first, operator="human"), *rest]])).text
    by_agent = Page(render_report([[first, *rest]])).text
    for text in ('tiup cluster start "$CLUSTER" --node "$TIKV', "A prompt person can expect"):
        assert text in by_person
        assert text not in by_agent


@pytest.mark.parametrize(("repaired_at", "cost"), [(30.5, 0.5), (12.0, None)])
def test_the_cost_of_waiting_leaves_out_the_failover(repaired_at, cost):
    start = [event for event in tape() if event.at <= 10 or (isinstance(event, FaultEvent) and event.at < 11)]
    later = [
        AlertEvent(at=10.5, event=OPENED, key="k", text="t"),
        *(LoadEvent(at=at, operations=0 if at < 14 else 50, failed=50) for at in range(11, 40)),
        ActionEvent(at=repaired_at, name="start", arguments=STORE, changes=True, outcome="done"),
    ]
    history = TrialHistory([*start, *sorted(later, key=lambda event: event.at)])
    assert measure_cost_per_second(history) == cost


def test_the_range_is_the_score_of_a_delay_of_three_minutes_and_of_one():
    assert [format_score_range(cost) for cost in (1.0, 0.1, 0.0)] == ["0.25 to 0.50", "0.77 to 0.91", "1.00"]
