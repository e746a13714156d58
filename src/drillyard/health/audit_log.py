"""Parses HTTP requests from PD's audit log, in text or JSON format.

PD logs a request before executing it, so an entry does not mean that the request succeeded. Besides changes, a real
PD logs a few reads, such as GET /regions.
"""

from __future__ import annotations

import json
import re

from drillyard.model.audited_request import AuditedRequest

_INFO = re.compile(r'\["audit log"\] \[service-info=(?=")|"message": ?"audit log", ?"service-info": ?(?=")')
_HEAD = re.compile(
    r"\{ServiceLabel:\w*, Method:HTTP/[\d.]+/(?P<method>[A-Z]+):/pd/api/v1(?P<path>/.*?), (?:CallerID|Component):"
    r"(?P<caller>[^,]*).*?, URLParam:(?=\{)",
    re.DOTALL,
)
_BODY = ", BodyParam:"
_JSON = json.JSONDecoder()


def parse_audit_line(line: str) -> AuditedRequest | None:
    """Parse an audit log line. Return None if the line is truncated or is not an audit entry."""
    if (found := _INFO.search(line)) is None:
        return None
    try:
        info, _ = _JSON.raw_decode(line, found.end())
        if (head := _HEAD.match(info)) is None:
            return None
        query, end = _JSON.raw_decode(info, head.end())
    except (ValueError, RecursionError):
        return None
    if not info.startswith(_BODY, end) or not all(map(_is_string_list, query.values())):
        return None
    return AuditedRequest(
        head["method"], head["path"], query, _parse_json_body(info[end + len(_BODY) : -1]), head["caller"]
    )


def _is_string_list(values: object) -> bool:
    return isinstance(values, list) and all(isinstance(value, str) for value in values)


def _parse_json_body(body: str) -> object:
    try:
        return json.loads(body)
    except (ValueError, RecursionError):
        return None
