"""A request to PD's HTTP API, as PD's audit log records it."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field


@dataclass(frozen=True, slots=True)
class AuditedRequest:
    method: str
    path: str  # URL-decoded, without the /pd/api/v1 prefix
    query: Mapping[str, list[str]]
    body: object  # None if the body was empty or not JSON
    caller: str = field(default="", compare=False)  # the client's self-reported name
