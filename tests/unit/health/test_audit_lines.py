"""Tests that use the audit logs written by a real PD 8.1 and an emulated PD for the same requests."""

from __future__ import annotations

import json
import re
from pathlib import Path

import pytest

from drillyard.emulator.host.http import HttpRequest
from drillyard.emulator.pd import audit
from drillyard.health.audit_log import parse_audit_line
from drillyard.model.audited_request import AuditedRequest

REAL, EMULATED = (
    (Path(__file__).with_name("audit_logs") / name).read_text(encoding="utf-8").splitlines()
    for name in ("real.txt", "emulated.txt")
)
CHANGES = [
    AuditedRequest("DELETE", "/store/1", {}, None),
    AuditedRequest("DELETE", "/store/4", {"b": ["<1", "2"], "force": ["true"]}, None),
    AuditedRequest("POST", "/config", {}, {"max-replicas": 1}),
    AuditedRequest("POST", "/schedulers", {}, {"name": "evict-leader-scheduler", "store_id": 1}),
    AuditedRequest("POST", "/config/schedule", {}, None),
    AuditedRequest("DELETE", "/schedulers/a b", {}, None),
    AuditedRequest("DELETE", "/scheduler-config/evict-leader-scheduler/delete/1", {}, None),
    AuditedRequest("POST", "/store/1/state", {"state": ["Up"]}, None),
    AuditedRequest("POST", "/admin/log", {}, "info"),
    AuditedRequest("POST", "/admin/unsafe/remove-failed-stores", {}, {"stores": [1]}),
]


def info_of(line: str) -> str:
    return str(json.loads(line.partition("[service-info=")[2][:-1]))


def test_the_requests_are_read() -> None:
    assert [parse_audit_line(line) for line in EMULATED] == CHANGES
    assert [parse_audit_line(line) for line in REAL] == [
        *CHANGES[:9],
        AuditedRequest("GET", "/regions", {}, None),
        CHANGES[9],
    ]


def test_the_emulated_pd_writes_what_the_real_one_does() -> None:
    query, headers = {"force": ["true"], "b": ["<1", "2"]}, {"x-caller-id": "pd-ctl"}
    request = HttpRequest("DELETE", "/pd/api/v1/store/4", "", query, headers, client=("127.0.0.1", "1"))
    ours, theirs = audit.format_service_info("DeleteStore", request), info_of(REAL[1])
    varying = re.compile(r"Port:\d+, StartTime:[\d-]+ [\d:]+ [+-]\d{4} [^,]+")
    assert varying.sub("", ours) == varying.sub("", theirs)


def test_a_log_in_json_is_read() -> None:
    line = {"level": "INFO", "caller": "audit.go:126", "message": "audit log", "service-info": info_of(REAL[2])}
    assert parse_audit_line(json.dumps(line, separators=(",", ":"))) == CHANGES[2]


@pytest.mark.parametrize(
    "line",
    [
        "",
        '[INFO] [a.go:1] ["audit log"] [service-info="{}"]',
        REAL[2][:-9],
        REAL[1].replace('[\\"true\\"]', "7"),
        f'[WARN] [a.go:1] ["another message"] [text={json.dumps(REAL[0])}]',
    ],
)
def test_other_lines_hold_no_request(line: str) -> None:
    assert parse_audit_line(line) is None
