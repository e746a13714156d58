"""Shared fixtures for the tests that run against the stub cluster."""

from __future__ import annotations

import pytest

from drillyard.evidence import save as evidence
from drillyard.watch import observer


@pytest.fixture(autouse=True)
def _long_timeouts(monkeypatch: pytest.MonkeyPatch) -> None:
    """Raise the probe timeouts so that a slow test machine is not mistaken for a hung member.

    Tests that make a stub hang either lower the timeouts again or wait for them.
    """
    monkeypatch.setattr(observer, "SINGLE_CHECK_PATIENCE_S", 20.0)
    monkeypatch.setattr(evidence, "PD_TIMEOUT_S", 20.0)
