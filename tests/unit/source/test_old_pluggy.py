"""Checks that the pytest plugin loads under old pytest versions, since pytest loads it automatically."""

from __future__ import annotations

import runpy
from collections.abc import Callable
from typing import Any

import pytest

from drillyard.integrations import pytest_plugin


def test_the_plugin_marks_hooks_as_pluggy_1_0_does(monkeypatch: pytest.MonkeyPatch) -> None:
    marked: list[str] = []

    def hookimpl(
        *, hookwrapper: bool = False, optionalhook: bool = False, tryfirst: bool = False, trylast: bool = False
    ) -> Callable[[Any], Any]:
        def mark(function: Any) -> Any:
            marked.append(function.__name__)
            return function

        return mark

    monkeypatch.setattr(pytest, "hookimpl", hookimpl)
    runpy.run_path(pytest_plugin.__file__)
    assert "pytest_runtest_protocol" in marked
