"""What was measured, in docs/internals/results.md, README and docs/plots: from the kept results in bench/results.

Rules: prose is written by hand, in those documents; what stands between `<!-- measured: WHAT -->` and `<!-- end -->`
is made here, and so is every plot. WHAT is `machine [BENCH]`, `headlines`, `baselines`, `table NAME` (a list of
keys) or `sizes BENCH` (a sweep, a column for each size). A figure that was not measured has no row; what is missing is
named below its table.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from bench import attached, baselines, campaigns, etcd_comparison, saved_results, throughput, trials
from bench.figures import format_target, format_value
from bench.load import Client
from tools.plot import Line, Panel, Point, render_svg

ROOT = Path(__file__).resolve().parents[1]
PAGE, README, PLOTS = ROOT / "docs" / "internals/results.md", ROOT / "README.md", ROOT / "docs" / "plots"
BLOCK = re.compile(r"(<!-- measured: (?P<what>[^\n]*?) -->\n).*?(<!-- end -->)", re.DOTALL)
NOTHING = "Not measured yet."

Row = Mapping[str, Any]
Kept = Mapping[str, Mapping[str, Any]]

LIFE = ("up", "lag", "stop", "help", "status", "fresh", "reset")
LOSS = ("store-lost", "pd-lost", "detected")
MEMORY = ("rss-idle", "pss-idle", "pss-after")
SERVED = ("puts-unary", "gets-unary", "puts-batch", "gets-batch")
ALONE = tuple(f"{act}-alone-{how}-{p}" for how in ("unary", "batch") for act in ("put", "get") for p in ("p50", "p99"))
LARGE = tuple(
    throughput.compound_action_figures(client, action)[one].key
    for action in throughput.COMPOUND_ACTIONS
    for client in Client
    for one in (0, 1)
)
PURE = ("simulation-three-stores", "simulation-all-cores", "simulation", "checker", "checker-troubled", "bank")
TABLES: Mapping[str, tuple[str, ...]] = {
    "life": LIFE,
    "loss": LOSS,
    "memory": MEMORY,
    "calls": (*SERVED, *ALONE),
    "large": LARGE,
    "pure": PURE,
    "virtual": tuple(figure.key for figure in trials.FIGURES),
    "campaigns": tuple(figure.key for figure in campaigns.FIGURES),
    "attached": tuple(figure.key for figure in attached.FIGURES),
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
NOT_SHOWN = ("idle-longest-lag", "lost-longest-lag", "regions-pss")  # two gauges that fade; the plot has the third
# README's figures, in words for users.
HEADLINES = {
    "up": "`up`, until six members are proven healthy",
    "fresh": "a fresh cluster for a test",
    "reset": "emptying a cluster between two tests",
    "store-lost": "writes fail after the leading store is killed",
    "peer-put": "puts on one region, compared with a three-node etcd",
    "peer-put-spread": "puts on 16 regions, compared with etcd",
    "peer-get": "gets on one region, compared with etcd",
    "pss-idle": "memory of an idle member",
}


@dataclass(frozen=True, slots=True)
class Drawn:
    """A panel, and which figure each of its lines is of."""

    title: str
    x: str
    y: str
    lines: tuple[tuple[str, str], ...]  # name, key
    is_x_log: bool = True
    is_y_log: bool = False


def _regions(title: str, unit: str, *lines: tuple[str, str]) -> Drawn:
    return Drawn(title, "regions", unit, lines)


DRAWN: Mapping[str, tuple[str, tuple[Drawn, ...]]] = {
    "regions": (
        "CPU, memory, loop lag and recovery, by regions",
        (
            _regions("CPU of all six, idle", "% of a core", ("idle", "idle-cpu")),
            _regions("Memory of the largest member", "MB, proportional", ("idle", "regions-pss")),
            _regions("Loop lag, 99 %", "ms", ("idle", "idle-loop-lag"), ("after a SIGKILL", "lost-loop-lag")),
            _regions("All regions served after SIGKILL of a store", "s", ("served", "regions-served")),
        ),
    ),
}


def pages() -> dict[Path, str]:
    """What the documents and the plots should hold now."""
    results = saved_results.read()
    texts = {path: renewed(path.read_text(encoding="utf-8"), results) for path in (PAGE, README)}
    return texts | {PLOTS / f"{name}.svg": plot(name, results) for name in DRAWN}


def renewed(text: str, results: Kept) -> str:
    """The document with all its blocks made afresh."""

    def block(found: re.Match[str]) -> str:
        kind, _, name = found["what"].partition(" ")
        return f"{found[1]}\n{BLOCKS[kind](name, results)}\n\n{found[3]}"

    return BLOCK.sub(block, text)


# ---- blocks ----


def _machine(bench: str, results: Kept) -> str:
    """Of a bench that is measured apart, or of all others."""
    results = {
        name: one
        for name, one in results.items()
        if (name == bench if bench else name not in saved_results.RUN_SEPARATELY)
    }
    if not results:
        return NOTHING
    machines = {_told(one["machine"]) for one in results.values()}
    days = sorted(one["date"].partition(" ")[0] for one in results.values())
    when = days[0] if days[0] == days[-1] else f"{days[0]} to {days[-1]}"
    commits = ", ".join(sorted({f"`{one['commit']}`" for one in results.values()}))
    return f"Measured on {when} on {' and '.join(sorted(machines))}, at {commits}."


def _told(machine: Row) -> str:
    processor = machine.get("processor") or machine["architecture"]
    return (
        f"{machine['cores']} cores ({processor}), {machine['memory_gib']} GiB, {machine['system']}, "
        f"Python {machine['python']}"
    )


def _table(name: str, results: Kept) -> str:
    rows = list(_rows(results))
    chosen = [row for key in TABLES[name] for row in rows if row["key"] == key]
    if not chosen:
        return NOTHING
    lines = ["| | median | worst | runs | wanted |", "| --- | ---: | ---: | ---: | ---: |"]
    for row in chosen:
        what = row["figure"] if "at" not in row else f"{row['figure']}: {row['at']:,}"
        median, worst = (format_value(row[name], row["unit"]) for name in ("median", "worst"))
        if "p95" in row:
            median += f" (p95 {format_value(row['p95'], row['unit'])})"
        lines.append(f"| {what} | {_marked(median, row)} | {worst} | {row['runs']} | {format_target(row)} |")
    return "\n".join(lines) + _missing(set(TABLES[name]), results)


def _marked(text: str, row: Row) -> str:
    return f"**{text}**" if row.get("met") is False else text


def _headlines(_: str, results: Kept) -> str:
    rows = {row["key"]: row for row in _rows(results)}
    lines = [f"| {what} | {format_value(rows[key]['median'], rows[key]['unit'])} |" for key, what in HEADLINES.items()]
    return "\n".join(["| | median |", "| --- | ---: |", *lines])


def _baselines(_: str, results: Kept) -> str:
    rates = {row["key"]: row["median"] for row in _rows(results)}
    lines = [f"| operator | | {' | '.join(baselines.SCORES)} |", f"| --- | --- |{' ---: |' * len(baselines.SCORES)}"]
    for name, about in baselines.OPERATORS.items():
        cells = (f"{rates[baselines.figure(name, score).key]:.0f} %" for score in baselines.SCORES)
        lines.append(f"| `{name}` | {about} | {' | '.join(cells)} |")
    return "\n".join(lines)


def _missing(keys: set[str], results: Kept) -> str:
    """Which of the table's benches did without something, or ended early."""
    benches = [one for one in results.values() if any(row["key"] in keys for row in one["figures"])]
    lost = {what: why for one in benches for what, why in one.get("missing", {}).items()}
    said = [f"Not measured: {what}, because {why}." for what, why in lost.items()]
    said += [f"`{one['command']}` ended early, in {one['failure']}." for one in benches if "failure" in one]
    return "".join(f"\n\n{sentence}" for sentence in said)


def _sizes(bench: str, results: Kept) -> str:
    rows = results.get(bench, {"figures": ()})["figures"]
    sizes = sorted({row["at"] for row in rows})
    heads = " | ".join(f"{size:,}" for size in sizes)
    lines = [f"| | {heads} |", f"| --- |{' ---: |' * len(sizes)}"]
    named = {row["key"]: row["figure"].rpartition(", by ") for row in rows if row["key"] not in NOT_SHOWN}
    has_kinds = len({by for _, _, by in named.values()}) > 1
    for key, (name, _, by) in named.items():
        of_key = {row["at"]: row for row in rows if row["key"] == key}
        name = f"{name} ({by})" if has_kinds else name
        shown = {size: _marked(format_value(row["median"], row["unit"]), row) for size, row in of_key.items()}
        cells = (shown.get(size, "") for size in sizes)
        lines.append(f"| {name} | {' | '.join(cells)} |")
    return "\n".join(lines) + _missing(set(named), results)


BLOCKS: Mapping[str, Callable[[str, Kept], str]] = {
    "machine": _machine,
    "headlines": _headlines,
    "baselines": _baselines,
    "table": _table,
    "sizes": _sizes,
}


# ---- plots ----


def plot(name: str, results: Kept) -> str:
    about, drawn = DRAWN[name]
    rows = list(_rows(results))
    return render_svg(about, [panel for each in drawn if (panel := _panel(each, rows)).lines])


def _panel(drawn: Drawn, rows: Sequence[Row]) -> Panel:
    lines = tuple(Line(name, points) for name, key in drawn.lines if (points := _points(key, rows)))
    return Panel(drawn.title, drawn.x, drawn.y, lines, drawn.is_x_log, drawn.is_y_log)


def _points(key: str, rows: Sequence[Row]) -> tuple[Point, ...]:
    of_key = sorted((row for row in rows if row["key"] == key), key=lambda row: int(row["at"]))
    return tuple(Point(row["at"], row["median"], row["worst"]) for row in of_key)


def _rows(results: Kept) -> Iterator[Row]:
    for one in results.values():
        yield from one["figures"]
