"""Report an episode like a shift."""

from __future__ import annotations

from drillyard.drills.rulesets.shift.reports import REPORTER

__all__ = ["REPORTER"]
