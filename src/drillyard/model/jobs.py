"""The applications and scheduled jobs of a generated trial, as its operator can see and edit them."""

from __future__ import annotations

from dataclasses import dataclass, field

ENABLED = "enabled"
# An application's settings.
RATE_LIMIT, RETRIES, TIMEOUT_MS, BACKOFF_MS = "rate-limit", "max-retries", "timeout-ms", "retry-backoff-ms"
LIMITS = {RATE_LIMIT: (0, 1000), RETRIES: (0, 10), TIMEOUT_MS: (10, 60_000), BACKOFF_MS: (0, 60_000)}
# A scheduled job's other settings say what it enforces: `tikv.SETTING` on all stores, `JOB.SETTING` of another job,
# or an eviction from a comma-separated list of stores.
STORES, EVICT = "tikv", "evict-leaders-from"

JobValue = bool | int | float | str


@dataclass(slots=True, kw_only=True)
class JobFile:
    """An application or, if it has a host, a job in that host's crontab."""

    name: str
    about: str
    settings: dict[str, JobValue]
    removed: list[str] = field(default_factory=list)  # settings that it has had, and that may be put back
    host: str = ""
    schedule: str = ""
    terms: dict[str, JobValue] = field(default_factory=dict)  # what an application's owner expects
    modified_at: float = 0.0
    modified_by: str = ""
    output: list[tuple[float, str]] = field(default_factory=list)  # its latest log lines, with their times


@dataclass(slots=True)
class JobFiles:
    jobs: dict[str, JobFile] = field(default_factory=dict)
    config_edits: dict[str, float] = field(default_factory=dict)  # member -> when its configuration file was written
