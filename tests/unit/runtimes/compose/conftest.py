"""Clears the environment variables that would affect the Compose file or the relay."""

from __future__ import annotations

import pytest

from drillyard.runtimes.compose import compose_file


@pytest.fixture(autouse=True)
def _no_variables(monkeypatch: pytest.MonkeyPatch) -> None:
    own = ("DRILLYARD_RELAY_IMAGE", "DRILLYARD_REACH")
    for name in (
        *compose_file.DEFAULTS,
        *compose_file.PORT_VARIABLES.values(),
        *compose_file.PORT_ALIASES.values(),
        *own,
    ):
        monkeypatch.delenv(name, raising=False)
