"""Test that PD redirects non-canonical URL paths."""

from __future__ import annotations

import asyncio

import pytest

from drillyard.emulator.host.http import HttpRequest
from drillyard.emulator.pd.http import PdRouter


@pytest.mark.parametrize(
    ("target", "status", "location"),
    [
        ("//pd/api/v1/health", 301, "/pd/api/v1/health"),
        ("/pd/api/v1//regions/key?key=a//b", 301, "/pd/api/v1/regions/key?key=a//b"),
        ("/pd/api/v1/stores/../health", 301, "/pd/api/v1/health"),
        ("/pd/api/v1/health", 404, None),
        ("/pd/api/v1/", 404, None),
        ("/", 404, None),
    ],
)
def test_a_path_is_cleaned(target: str, status: int, location: str | None) -> None:
    answer = asyncio.run(PdRouter().dispatch(HttpRequest("GET", target.partition("?")[0], target, {}, {})))
    assert (answer.status, dict(answer.headers).get("Location")) == (status, location)
