"""Tests of the files that `drillyard render grafana` writes, and of its error messages."""

from __future__ import annotations

import json
from pathlib import Path

from drillyard.cli import exit_codes
from tests.support.shell import Shell


def test_files_for_grafana_are_written(drillyard: Shell, tmp_path: Path) -> None:
    folder = tmp_path / "a" / "grafana"
    ran = drillyard("render", "grafana", "--output", str(folder))
    assert (ran.code, ran.out) == (exit_codes.OK, f"start Grafana with GF_PATHS_PROVISIONING={folder}\n")
    dashboard = json.loads((folder / "dashboards" / "drillyard-cluster.json").read_text())
    assert {"Members", "Health checks"} <= {panel["title"] for panel in dashboard["panels"]}


def test_a_folder_that_cannot_be_made_is_refused(drillyard: Shell, tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    ran = drillyard("render", "grafana", "--output", str(tmp_path / "file"))
    assert ran.code == exit_codes.BAD_INPUT
    assert f"{tmp_path / 'file'}" in ran.err
    assert "fix: choose another path" in ran.err


def test_an_address_without_a_scheme_is_refused(drillyard: Shell, tmp_path: Path) -> None:
    ran = drillyard("render", "grafana", "--output", str(tmp_path / "grafana"), "--prometheus", "localhost:9090")
    assert ran.code == exit_codes.BAD_INPUT
    assert "must begin with http:// or https://" in ran.err
    assert not (tmp_path / "grafana").exists()
