"""Logs timestamp allocator (TSO) and clock events with the same messages as real PD."""

from __future__ import annotations

from datetime import datetime, timedelta

from drillyard.emulator.host.logs import Logger
from drillyard.emulator.placement.coordinator import LeadershipStart
from drillyard.emulator.placement.etcd.errors import NO_SPACE

INCORRECT_TIME_ERROR = "[PD:common:ErrIncorrectSystemTime]incorrect system time"
ZERO_TIME = "0001/01/01 00:00:00.000 +00:00"
EPOCH = datetime(1970, 1, 1)  # log lines show times in UTC


def log_timestamp_sync(log: Logger, start: LeadershipStart, now_ms: int) -> None:
    """Log that a new leader is resuming from the saved timestamp bound."""
    last = {"last": _format_time(start.saved_ms), "last-saved": ZERO_TIME}
    if now_ms <= start.saved_ms:
        log.warn("system time may be incorrect", **last, next=_format_time(now_ms), error=INCORRECT_TIME_ERROR)
    log.info("sync and save timestamp", **last, save=_format_time(start.bound_ms), next=_format_time(start.first_ms))


def log_clock_offset(log: Logger, lag_ms: int) -> None:
    log.warn("clock offset", **{"jet-lag": f"{lag_ms / 1000:g}s", "update-physical-interval": "50ms"})


def log_clock_jump_back(log: Logger, last_ms: int) -> None:
    log.error("system time jump backward", last=last_ms * 10**6, error=INCORRECT_TIME_ERROR)
    log.error("system time jumps backward", error=INCORRECT_TIME_ERROR)


def log_no_space(log: Logger, name: str) -> None:
    place = {"dc-location": "global"}
    log.warn("save timestamp failed", **place, **{"timestamp-path": "timestamp"}, error=NO_SPACE)
    log.warn("failed to update allocator's timestamp", **place, name=name, error=NO_SPACE)
    log.info("reset the timestamp in memory")


def _format_time(at_ms: int) -> str:
    if not at_ms:
        return ZERO_TIME
    return f"{EPOCH + timedelta(milliseconds=at_ms):%Y/%m/%d %H:%M:%S}.{at_ms % 1000:03d} +00:00"
