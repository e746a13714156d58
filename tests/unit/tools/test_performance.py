"""Tests for the tables and plots that are generated from the saved benchmark results."""

from __future__ import annotations

import importlib
import pkgutil
import re
from pathlib import Path
from typing import Any
from xml.etree import ElementTree

import pytest

import bench
from bench import attached, saved_results, trials, virtual_costs
from bench.figures import Figure
from drillyard.drills import catalogue
from tools import performance_page, plot
from tools.performance_page import BLOCK, PAGE, PLOT_SPECS, README, TABLES, update_blocks
from tools.plot import Line, Panel, Point

ROW: dict[str, Any] = {
    "key": "up",
    "figure": "start",
    "unit": "s",
    "median": 1.5,
    "worst": 2.5,
    "runs": 5,
    "target": 1.0,
    "is_rate": False,
    "met": False,
}
MACHINE = {"cores": 2, "architecture": "x86_64", "memory_gib": 24, "system": "Linux 6", "python": "3.11.7", "load": 0.1}
RESULT = {"machine": MACHINE, "date": "2026-01-02 03:04 UTC", "commit": "abc", "figures": [ROW]}


def test_blocks_are_regenerated_and_other_text_is_kept() -> None:
    text = "before\n<!-- measured: table life -->\nold\n<!-- end -->\nafter\n<!-- measured: machine -->\n<!-- end -->\n"
    generated = update_blocks(text, {"start": RESULT})
    assert generated.startswith("before\n")
    assert "\nafter\n" in generated
    assert "old" not in generated
    assert "| start | **1.50 s** | 2.50 s | 5 | ≤ 1.00 s |" in generated
    assert "2 cores (x86_64), 24 GiB" in generated
    assert "`abc`" in generated
    assert update_blocks(generated, {"start": RESULT}) == generated


def test_a_missing_measurement_gets_a_note_instead_of_a_row() -> None:
    text = "<!-- measured: table life -->\n<!-- end -->"
    generated = update_blocks(text, {"start": RESULT | {"missing": {"client-go": "Go is missing"}}})
    assert generated.count("\n| ") == 3  # header, separator, one row
    assert "Not measured: client-go, because Go is missing." in generated


@pytest.mark.parametrize(
    ("recorded", "label"),
    [
        ({"suites": catalogue.VERSIONS}, f"on `oncall` v{catalogue.VERSIONS['oncall']}."),
        ({"suites": {"oncall": 1}}, "on `oncall` v1 (**older than the current"),
        ({}, "on an unrecorded version of `oncall`."),
    ],
)
def test_a_result_names_its_suite_version(recorded: dict[str, Any], label: str) -> None:
    assert label in update_blocks(
        "<!-- measured: machine baselines -->\n<!-- end -->", {"baselines": RESULT | recorded}
    )


def test_a_sweep_has_one_column_per_size() -> None:
    rows = [ROW | {"key": "k", "figure": "start, by keys", "at": at, "median": at / 10} for at in (10, 20)]
    generated = update_blocks("<!-- measured: sizes keys -->\n<!-- end -->", {"keys": RESULT | {"figures": rows}})
    assert "| | 10 | 20 |" in generated
    assert "| start | **1.00 s** | **2.00 s** |" in generated


@pytest.mark.parametrize("path", [PAGE, README])
def test_documents_use_only_known_blocks(path: Path) -> None:
    requested = [found["what"] for found in BLOCK.finditer(path.read_text())]
    assert requested
    for what in requested:
        kind, _, name = what.partition(" ")
        assert kind in performance_page.BLOCKS
        assert kind != "table" or name in TABLES


def test_every_plot_is_on_the_page() -> None:
    assert set(re.findall(r"\(\.\./plots/(\S+)\.svg\)", PAGE.read_text())) == set(PLOT_SPECS)


def test_tables_and_plots_use_only_known_figures() -> None:
    """A figure is known if a benchmark declares or generates it, or if it has a saved result."""
    modules = [importlib.import_module(f"bench.{found.name}") for found in pkgutil.iter_modules(bench.__path__)]
    declared = {one.key for module in modules for one in vars(module).values() if isinstance(one, Figure)}
    in_pairs = (*virtual_costs.FIGURES, *trials.WAITING_MEMORY, *attached.LOAD_FIGURES)
    declared |= {one.key for one in in_pairs}
    generated = {
        *TABLES["large"],
        *TABLES["peers"],
    }
    saved = {row["key"] for one in saved_results.read().values() for row in one["figures"]}
    requested = {key for keys in TABLES.values() for key in keys}
    requested |= {key for _, panels in PLOT_SPECS.values() for panel in panels for _, key in panel.lines}
    assert requested <= declared | generated | saved


@pytest.mark.parametrize(
    ("values", "is_log", "ticks"),
    [
        ((0.0, 8.3), False, (0, 2, 4, 6, 8, 10)),
        ((3.0, 1200.0), False, (0, 200, 400, 600, 800, 1000, 1200)),
        ((0.0,), False, (0,)),
        ((1.5, 8.0), True, (1, 2, 5, 10)),
        ((1.5, 80_000.0), True, (1, 10, 100, 1000, 10_000, 100_000)),
    ],
)
def test_axis_ticks_are_round_and_cover_all_values(
    values: tuple[float, ...], is_log: bool, ticks: tuple[float, ...]
) -> None:
    axis = plot.fit_axis(values, is_log)
    if max(values):
        assert axis.ticks == pytest.approx(ticks)
    assert axis.low <= min(values)
    assert axis.high >= max(values)
    assert all(0 <= axis.position(value) <= 1 for value in values)


def test_a_plot_has_labelled_axes_and_a_point_for_each_median() -> None:
    points = (Point(1, 10.0, 12.0), Point(100, 20.0, 30.0))
    panel = Panel("Puts & gets", "keys", "ms", (Line("a < b", points), Line("c", points[:1])))
    root = ElementTree.fromstring(plot.render_svg("about", [panel, panel]))
    tag = "{http://www.w3.org/2000/svg}"
    labels = [element.text for element in root.iter(f"{tag}text")]
    assert labels.count("keys") == labels.count("ms") == labels.count("Puts & gets") == labels.count("a < b") == 2
    assert len(list(root.iter(f"{tag}circle"))) == 6


@pytest.mark.parametrize("separate_bench", ["", *sorted(set(saved_results.RUN_SEPARATELY) - {"release"})])
def test_results_reported_together_share_one_commit_and_machine(separate_bench: str) -> None:
    assert f"<!-- measured: {f'machine {separate_bench}'.strip()} -->" in PAGE.read_text()
    results = [
        one
        for name, one in saved_results.read().items()
        if (name == separate_bench if separate_bench else name not in saved_results.RUN_SEPARATELY)
    ]
    (commit,) = {one["commit"] for one in results}
    assert re.fullmatch("[0-9a-f]+", commit)
    assert len({str(one["machine"] | {"load": None}) for one in results}) == 1
    assert [one["bench"] for one in results if "failure" in one or "missing" in one] == []
