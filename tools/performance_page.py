"""Generate the tables in docs/internals/results.md and README.md, and docs/plots, from bench/results.

The prose in those documents is written by hand. This module replaces only the text between `<!-- measured: BLOCK -->`
and `<!-- end -->`, where BLOCK is one of:

    machine [BENCH]  the date, machine and commit of the measurement
    headlines        the summary table for the README
    baselines        the pass rates and mean scores of the built-in operators
    table NAME       the figures listed in `TABLES[NAME]`
    sizes BENCH      a parameter sweep, with one column per size

A figure that was not measured has no row, and a note below the table gives the reason.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from bench import (
    attached,
    baselines,
    campaigns,
    environment,
    episodes,
    etcd_comparison,
    saved_results,
    throughput,
    trials,
)
from bench.figures import format_target, format_value
from bench.load import Client
from tools.fact_blocks import describe_versions
from tools.plot import Line, Panel, Point, render_svg

ROOT = Path(__file__).resolve().parents[1]
PAGE, README, PLOTS = ROOT / "docs" / "internals/results.md", ROOT / "README.md", ROOT / "docs" / "plots"
BLOCK = re.compile(r"(<!-- measured: (?P<what>[^\n]*?) -->\n).*?(<!-- end -->)", re.DOTALL)
NOT_MEASURED = "Not measured yet."

Row = Mapping[str, Any]
SavedResults = Mapping[str, Mapping[str, Any]]

LIFECYCLE = ("up", "lag", "stop", "help", "status", "fresh", "reset")
FAILOVER = ("store-lost", "pd-lost", "detected")
MEMORY = ("rss-idle", "pss-idle", "pss-after")
THROUGHPUT = ("puts-unary", "gets-unary", "puts-batch", "gets-batch")
LATENCY = tuple(
    f"{act}-alone-{how}-{p}" for how in ("unary", "batch") for act in ("put", "get") for p in ("p50", "p99")
)
SCANS_AND_TRANSACTIONS = tuple(
    throughput.compound_action_figures(client, action)[one].key
    for action in throughput.COMPOUND_ACTIONS
    for client in Client
    for one in (0, 1)
)
SIMULATION = ("simulation-three-stores", "simulation-all-cores", "simulation", "checker", "checker-troubled", "bank")
TABLES: Mapping[str, tuple[str, ...]] = {
    "life": LIFECYCLE,
    "run": ("run", "run-ratio"),
    "loss": FAILOVER,
    "memory": MEMORY,
    "calls": (*THROUGHPUT, *LATENCY),
    "large": SCANS_AND_TRANSACTIONS,
    "pure": SIMULATION,
    "virtual": tuple(figure.key for figure in trials.FIGURES),
    "campaigns": tuple(figure.key for figure in campaigns.FIGURES if figure != campaigns.RELATIVE_RATE),
    "environment": tuple(figure.key for figure in environment.FIGURES),
    "episodes": tuple(figure.key for figure in episodes.FIGURES),
    "attached": tuple(figure.key for figure in attached.FIGURES if figure not in attached.RELEASE_LOAD),
    "peers": tuple(
        figure.key
        for table in (
            etcd_comparison.RATES,
            etcd_comparison.TAIL_LATENCIES,
            etcd_comparison.LATENCIES,
            etcd_comparison.MULTI_REGION_RATES,
        )
        for figure in table.values()
    ),
}
# Figures left out of the sweep tables: the longest-lag gauges decay over time, and the plot already shows memory.
OMITTED_FROM_SWEEPS = ("idle-longest-lag", "lost-longest-lag", "regions-pss")
HEADLINES = {  # figure key -> label in the README
    "up": "Start a six-member cluster and check its health",
    "reset": "Reset the cluster between two tests",
    "campaign-rate": "Graded trials of a built-in operator, two at a time",
    "episode-rate": "Generated training episodes, one at a time",
    "episode-cpu": "CPU time of a generated episode",
    "episode-memory": "Peak memory of a generated episode",
}
SUITE_OF_BENCH = {"baselines": "oncall", "campaigns": "basics", "episodes": "episodes"}
# The suite versions of saved results that have no `suites` field, by commit. Delete a line when its result is replaced.
UNRECORDED_VERSIONS = {
    "620a5c83": {"oncall": 7},
    "90ea9b56": {"basics": 2},
    "669cf01b": {"episodes": 1},
}


@dataclass(frozen=True, slots=True)
class PanelSpec:
    """One panel of a plot: its title, its axis labels and the figures to draw."""

    title: str
    x: str
    y: str
    lines: tuple[tuple[str, str], ...]  # (legend label, figure key)
    is_x_log: bool = True
    is_y_log: bool = False


def _regions_panel(title: str, unit: str, *lines: tuple[str, str]) -> PanelSpec:
    return PanelSpec(title, "regions", unit, lines)


PLOT_SPECS: Mapping[str, tuple[str, tuple[PanelSpec, ...]]] = {
    "regions": (
        "CPU, memory, event loop lag and recovery time by region count",
        (
            _regions_panel("Idle CPU, all six members", "% of a core", ("idle", "idle-cpu")),
            _regions_panel("Memory of the largest member", "MB, proportional", ("idle", "regions-pss")),
            _regions_panel("p99 event loop lag", "ms", ("idle", "idle-loop-lag"), ("after a SIGKILL", "lost-loop-lag")),
            _regions_panel("Recovery time after a store is killed", "s", ("served", "regions-served")),
        ),
    ),
}


def pages() -> dict[Path, str]:
    """Return the up-to-date content of both documents and the plots, keyed by path."""
    results = saved_results.read()
    texts = {path: update_blocks(path.read_text(encoding="utf-8"), results) for path in (PAGE, README)}
    return texts | {PLOTS / f"{name}.svg": plot(name, results) for name in PLOT_SPECS}


def update_blocks(text: str, results: SavedResults) -> str:
    """Return `text` with every `measured` block regenerated."""

    def block(found: re.Match[str]) -> str:
        kind, _, name = found["what"].partition(" ")
        return f"{found[1]}\n{BLOCKS[kind](name, results)}\n\n{found[3]}"

    return BLOCK.sub(block, text)


# ---- blocks ----


def _format_provenance(bench: str, results: SavedResults) -> str:
    """Describe when and where `bench` was run. An empty name selects the standard set of benchmarks."""
    results = {
        name: one
        for name, one in results.items()
        if (name == bench if bench else name not in saved_results.RUN_SEPARATELY)
    }
    if not results:
        return NOT_MEASURED
    machines = {_describe_machine(result["machine"]) for result in results.values()}
    days = sorted(result["date"].partition(" ")[0] for result in results.values())
    when = days[0] if days[0] == days[-1] else f"{days[0]} to {days[-1]}"
    commits = ", ".join(sorted({f"`{result['commit']}`" for result in results.values()}))
    suite = f", on {_describe_suite(bench, results[bench])}" if bench in SUITE_OF_BENCH else ""
    return f"Measured on {when} on {' and '.join(sorted(machines))}, at commit {commits}{suite}."


def _describe_suite(bench: str, result: Row) -> str:
    suite = SUITE_OF_BENCH[bench]
    version = (result.get("suites") or UNRECORDED_VERSIONS.get(result["commit"], {})).get(suite)
    return describe_versions({suite: version}) if version else f"an unrecorded version of `{suite}`"


def _describe_machine(machine: Row) -> str:
    processor = machine.get("processor") or machine["architecture"]
    return (
        f"{machine['cores']} cores ({processor}), {machine['memory_gib']} GiB, {machine['system']}, "
        f"Python {machine['python']}"
    )


def _format_table(name: str, results: SavedResults) -> str:
    rows = list(_all_rows(results))
    chosen = [row for key in TABLES[name] for row in rows if row["key"] == key]
    if not chosen:
        return NOT_MEASURED
    lines = ["| Measurement | Median | Worst | Runs | Target |", "| --- | ---: | ---: | ---: | ---: |"]
    for row in chosen:
        what = row["figure"] if "at" not in row else f"{row['figure']}: {row['at']:,}"
        median, worst = (format_value(row[name], row["unit"]) for name in ("median", "worst"))
        if "p95" in row:
            median += f" (p95 {format_value(row['p95'], row['unit'])})"
        lines.append(f"| {what} | {_bold_if_missed(median, row)} | {worst} | {row['runs']} | {format_target(row)} |")
    return "\n".join(lines) + _format_missing(set(TABLES[name]), results)


def _bold_if_missed(text: str, row: Row) -> str:
    return f"**{text}**" if row.get("met") is False else text


def _format_headlines(_: str, results: SavedResults) -> str:
    rows = {row["key"]: (bench, row) for bench, result in results.items() for row in result["figures"]}
    lines = ["| Measurement | Median |", "| --- | ---: |"]
    for key, what in HEADLINES.items():
        if key in rows:
            bench, row = rows[key]
            suite = f", on {_describe_suite(bench, results[bench])}" if bench in SUITE_OF_BENCH else ""
            lines.append(f"| {what}{suite} | {format_value(row['median'], row['unit'])} |")
    return "\n".join(lines)


def _format_baselines(_: str, results: SavedResults) -> str:
    rates = {row["key"]: row["median"] for row in _all_rows(results)}
    lines = [
        f"| Operator | Strategy | Mean score | {' | '.join(baselines.SCORES).title()} |",
        f"| --- | --- | ---: |{' ---: |' * len(baselines.SCORES)}",
    ]
    for name, about in baselines.OPERATORS.items():
        cells = (f"{rates[baselines.figure(name, score).key]:.0f} %" for score in baselines.SCORES)
        mean = rates.get(baselines.mean_score_figure(name).key)
        lines.append(
            f"| `{name}` | {about} | {'not measured' if mean is None else f'{mean:.2f}'} | {' | '.join(cells)} |"
        )
    return "\n".join(lines)


def _format_missing(keys: set[str], results: SavedResults) -> str:
    """Return notes on the table's benchmarks that skipped a measurement or stopped early."""
    benches = [result for result in results.values() if any(row["key"] in keys for row in result["figures"])]
    missing = {what: why for bench in benches for what, why in bench.get("missing", {}).items()}
    notes = [f"Not measured: {what}, because {why}." for what, why in missing.items()]
    notes += [f"`{bench['command']}` ended early, in {bench['failure']}." for bench in benches if "failure" in bench]
    return "".join(f"\n\n{sentence}" for sentence in notes)


def _format_sweep(bench: str, results: SavedResults) -> str:
    rows = results.get(bench, {"figures": ()})["figures"]
    sizes = sorted({row["at"] for row in rows})
    heads = " | ".join(f"{size:,}" for size in sizes)
    lines = [f"| | {heads} |", f"| --- |{' ---: |' * len(sizes)}"]
    named = {row["key"]: row["figure"].rpartition(", by ") for row in rows if row["key"] not in OMITTED_FROM_SWEEPS}
    has_kinds = len({by for _, _, by in named.values()}) > 1
    for key, (name, _, by) in named.items():
        matching = {row["at"]: row for row in rows if row["key"] == key}
        name = f"{name} ({by})" if has_kinds else name
        shown = {size: _bold_if_missed(format_value(row["median"], row["unit"]), row) for size, row in matching.items()}
        cells = (shown.get(size, "") for size in sizes)
        lines.append(f"| {name} | {' | '.join(cells)} |")
    return "\n".join(lines) + _format_missing(set(named), results)


BLOCKS: Mapping[str, Callable[[str, SavedResults], str]] = {
    "machine": _format_provenance,
    "headlines": _format_headlines,
    "baselines": _format_baselines,
    "table": _format_table,
    "sizes": _format_sweep,
}


# ---- plots ----


def plot(name: str, results: SavedResults) -> str:
    description, specs = PLOT_SPECS[name]
    rows = list(_all_rows(results))
    return render_svg(description, [panel for spec in specs if (panel := _build_panel(spec, rows)).lines])


def _build_panel(spec: PanelSpec, rows: Sequence[Row]) -> Panel:
    lines = tuple(Line(name, points) for name, key in spec.lines if (points := _collect_points(key, rows)))
    return Panel(spec.title, spec.x, spec.y, lines, spec.is_x_log, spec.is_y_log)


def _collect_points(key: str, rows: Sequence[Row]) -> tuple[Point, ...]:
    matching = sorted((row for row in rows if row["key"] == key), key=lambda row: int(row["at"]))
    return tuple(Point(row["at"], row["median"], row["worst"]) for row in matching)


def _all_rows(results: SavedResults) -> Iterator[Row]:
    for result in results.values():
        yield from result["figures"]
