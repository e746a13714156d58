"""Tests the advice for a missing extra, which must be right however Drillyard was installed."""

from __future__ import annotations

import importlib
import shlex
import sys
from importlib import metadata

import pytest

from drillyard.cli.commands.common import require_extra
from drillyard.errors import Misuse
from drillyard.system import extras


def test_the_advice_installs_the_packages_of_the_extra_with_the_running_python() -> None:
    with pytest.raises(Misuse) as refused, require_extra("kubernetes"):
        importlib.import_module("a_package_that_is_not_there")
    *installer, http, yaml = shlex.split(refused.value.fix.partition(": ")[2])
    assert sys.executable in installer
    assert http.startswith("httpx2[socks,ws]")
    assert yaml.startswith("pyyaml")


def test_an_environment_without_pip_gets_a_uv_command(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "pip", None)
    assert f"uv pip install --python {shlex.quote(sys.executable)} 'mcp>=" in extras.advise_installing("mcp")


def test_a_copy_without_metadata_still_names_the_extra(monkeypatch: pytest.MonkeyPatch) -> None:
    def requires(name: str) -> None:
        raise metadata.PackageNotFoundError(name)

    monkeypatch.setattr(metadata, "requires", requires)
    assert extras.advise_installing("mcp") == "install Drillyard again with its `mcp` extra"


def test_the_released_extras_remain_valid() -> None:
    provided = metadata.metadata("drillyard").get_all("Provides-Extra") or []
    assert {"dask", "inspect", "kubernetes", "mcp", "web"} <= set(provided)
