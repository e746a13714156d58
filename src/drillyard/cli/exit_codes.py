"""The CLI's exit codes. They are part of the documented public interface."""

from __future__ import annotations

from drillyard.health.report import ReportOutcome

OK = 0
INTERNAL_ERROR = 1  # a bug in Drillyard
BAD_INPUT = 2
COULD_NOT_START = 3
NOT_READY = 4
MEMBER_EXITED = 5
NOT_CLEAN = 6
NOT_CONFORMANT = 7
NOT_PASSED = 8
INTERRUPTED = 130
TERMINATED = 143

BY_OUTCOME = {
    ReportOutcome.OK: OK,
    ReportOutcome.COULD_NOT_START: COULD_NOT_START,
    ReportOutcome.NOT_READY: NOT_READY,
    ReportOutcome.MEMBER_EXITED: MEMBER_EXITED,
    ReportOutcome.NOT_CLEAN: NOT_CLEAN,
    ReportOutcome.WRITES_LOST: NOT_READY,  # lost writes have no exit code of their own, although they are permanent
    ReportOutcome.INTERRUPTED: INTERRUPTED,
}
