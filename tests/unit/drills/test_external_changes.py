"""Tests for detecting changes made outside the operator's session, using the runtime, ledger and PD audit log."""

from __future__ import annotations

import pytest

from drillyard.drills.spec.drill import PlannedFault
from drillyard.drills.trial.external_changes import MemberOperationDetector, events_from_ledger, events_from_pd_request
from drillyard.drills.trial.tape_file import parse
from drillyard.model.audited_request import AuditedRequest
from drillyard.model.deployment import MemberEvent, RuntimeEventKind
from drillyard.model.member import EndedBy, Exit
from tests.support.trial_tapes import tape


def _operations(events: list[tuple[str, RuntimeEventKind | EndedBy]], *faults: PlannedFault) -> list[str]:
    """Return the operations detected in `events`. Each event pairs a member with an event kind or an exit cause."""
    changes, found = MemberOperationDetector(faults), []
    for member, what in events:
        how = Exit(None, 9, asked=True, at=1.0, by=what) if isinstance(what, EndedBy) else None
        kind = what if isinstance(what, RuntimeEventKind) else RuntimeEventKind.EXITED
        operation = changes.detect_operation(MemberEvent("drill", member, kind, 1.0, exit=how))
        found += [f"{operation} {member}"] if operation else []
    return found


def test_commands_are_distinguished_from_injected_faults() -> None:
    events = [
        ("tikv0", RuntimeEventKind.PAUSED),  # the fault
        ("tikv1", EndedBy.UNKNOWN),  # another fault
        ("tikv1", RuntimeEventKind.STARTED),
        ("tikv0", RuntimeEventKind.RESUMED),
        ("pd0", RuntimeEventKind.STOPPING),
        ("pd0", EndedBy.RESTART),
        ("pd0", RuntimeEventKind.STARTED),
        ("pd1", EndedBy.KILL),
        ("pd1", RuntimeEventKind.STARTED),
        ("pd2", RuntimeEventKind.PAUSED),
        ("tikv2", EndedBy.UNKNOWN),  # a plain signal
    ]
    found = _operations(events, PlannedFault("pause", "tikv0"), PlannedFault("kill", "tikv1"))
    assert found == ["start tikv1", "resume tikv0", "restart pd0", "kill pd1", "start pd1", "pause pd2", "kill tikv2"]


def test_initial_member_state_is_not_a_change() -> None:
    replay = MemberEvent("drill", "pd0", RuntimeEventKind.STARTED, 1.0, is_replay=True)
    assert MemberOperationDetector(()).detect_operation(replay) is None


def test_pd_changes_are_read_from_ledger_once() -> None:
    rows = [
        (1.0, "remove-store", '{"member": "tikv1"}', "old", "", ""),  # recorded before the action runs
        (2.0, "remove-store", '{"member": "tikv1"}', "old", "done", ""),
        (3.0, "set", "{}", "", "failed", "PD refuses"),
        (4.0, "restart", '{"member": "tikv1"}', "", "done", ""),  # detected from runtime events instead
    ]
    assert [(one.name, one.outcome) for one in events_from_ledger(rows, ())] == [
        ("remove-store", "done"),
        ("set", "failed"),
    ]


@pytest.mark.parametrize(
    ("line", "query", "body", "words"),
    [
        ("DELETE /store/2", {"force": ["true"]}, None, ["remove-store tikv2 by force"]),
        ("POST /store/2/state", {"state": ["Offline"]}, None, ["remove-store tikv2"]),
        ("POST /store/2/state", {"state": ["Up"]}, None, ["pd-request POST /store/2/state"]),
        ("DELETE /store/2/label", {}, "zone", ['pd-request DELETE /store/2/label "zone"']),
        ("DELETE /members/name/pd1", {}, None, ["remove-pd pd1"]),
        (
            "POST /schedulers",
            {},
            {"name": "evict-leader-scheduler", "store_id": 1},
            ["add-scheduler evict-leader-scheduler tikv1"],
        ),
        ("POST /config", {}, {"max-replicas": 1}, ["set max-replicas 1"]),
        ("POST /admin/reset-ts", {}, {}, ["administer POST /admin/reset-ts"]),
        ("POST /config/rule", {}, {"id": "default", "count": 1}, ["set max-replicas 1"]),
        (
            "POST /config/rules",
            {},
            [{"id": "other", "count": 1}, {"id": "default", "count": 2}],
            ["set max-replicas 2"],
        ),
        ("POST /config/placement-rule/pd", {}, {"rules": [{"id": "default", "count": 1}]}, ["set max-replicas 1"]),
        ("DELETE /config/rule/pd/default", {}, None, ["set max-replicas 0"]),
        ("POST /store/2/weight", {}, {"leader": 0, "region": 1}, ["evict-leaders tikv2"]),
        ("GET /regions", {}, None, []),
    ],
)
def test_external_pd_requests_map_to_action_names(line, query, body, words):
    found = events_from_pd_request(AuditedRequest(*line.split(), query, body), lambda store_id: f"tikv{store_id}")
    assert [action.words for action in found] == words


def test_any_value_of_a_request_can_be_stored():
    [action] = events_from_pd_request(AuditedRequest("POST", "/config", {}, {"max-replicas": 10**400}), str)
    assert parse([tape()[0].line(), action.line()])[1].name == "set"
