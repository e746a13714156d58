"""A line chart with axes, a legend and marked moments. The dashboard's script builds the same markup.

The lines are an SVG that stretches to any width. The labels are HTML, so that they stay legible on a phone.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import groupby

from drillyard.html.markup import Html, el

STYLE = """
.charts{display:grid;grid-template-columns:repeat(auto-fit,minmax(min(100%,16rem),1fr));gap:.75rem;margin:.75rem 0}
.chart{margin:0;padding:.6rem .75rem;min-width:0;border:1px solid var(--line);border-radius:6px;
background:var(--ground)}
.chart figcaption{font-weight:600;font-size:.87rem}.chart figcaption .soft{font-weight:400}
.plot{position:relative;height:7.5rem;margin:.9rem .9rem 1.4rem 3.2rem;font-size:11px;color:var(--soft);
border-left:1px solid var(--soft);border-bottom:1px solid var(--soft)}
.plot svg{display:block;width:100%;height:100%;overflow:visible}
.plot path{fill:none;stroke:var(--colour);stroke-width:1.75;vector-effect:non-scaling-stroke;stroke-linejoin:round;
stroke-linecap:round}
.plot .grid{stroke:var(--line);stroke-width:1}.plot .moment{stroke-width:1.25;stroke-dasharray:4 4}
.plot span{position:absolute;white-space:nowrap}
.plot .y{right:calc(100% + .35rem);transform:translateY(50%)}.plot .x{top:calc(100% + 2px);transform:translateX(-50%)}
.legend{display:flex;flex-wrap:wrap;gap:0 .8rem;font-size:12px}
.legend>span::before{content:"";display:inline-block;width:.8rem;margin-right:.3rem;vertical-align:middle;
border-top:3px solid var(--colour)}
.legend>.moment::before{width:0;height:.8rem;border:0;border-left:2px dashed var(--colour)}
"""


@dataclass(frozen=True, slots=True)
class ChartLine:
    name: str
    points: Sequence[tuple[float, float | None]]  # (seconds, value); None leaves a gap
    colour: str = "link"  # the name of a CSS variable


@dataclass(frozen=True, slots=True)
class ChartMoments:
    """Moments of one kind, such as faults, which are drawn as dashed vertical lines."""

    name: str
    times: Sequence[float]
    colour: str


def axis_ticks(highest: float) -> list[float]:
    """Return round values from 0 up to the first that is at least `highest`."""
    highest = highest if highest > 1e-9 else 1.0
    power = 10.0 ** math.floor(math.log10(highest / 4))
    step = next(power * factor for factor in (1, 2, 5, 10, 20) if 4 * power * factor >= highest)
    return [step * number for number in range(math.ceil(highest / step) + 1)]


def render_chart(
    title: str, unit: str, end_s: float, lines: Sequence[ChartLine], moments: Sequence[ChartMoments]
) -> Html:
    ticks = axis_ticks(max((value or 0 for line in lines for _, value in line.points), default=0))
    top, end_s, moments = ticks[-1], max(end_s, 1.0), [one for one in moments if one.times]
    drawing = el(
        "svg",
        _path("".join(f"M0 {100 - 100 * tick / top:.1f}H100" for tick in ticks[1:]), "line", "grid"),
        *(
            _path("".join(f"M{100 * at / end_s:.2f} 0V100" for at in one.times), one.colour, "moment")
            for one in moments
        ),
        *(_path("".join(_segments(line, end_s, top)), line.colour) for line in lines),
        viewBox="0 0 100 100",
        preserveAspectRatio="none",
        role="img",
        aria_label=f"{title} in {unit} over time",
    )
    y_labels = (el("span", f"{tick:,g}", class_="y", style=f"bottom:{100 * tick / top:.1f}%") for tick in ticks)
    times = (at for at in axis_ticks(end_s) if at <= end_s)
    x_labels = (el("span", f"{at:g} s", class_="x", style=f"left:{100 * at / end_s:.1f}%") for at in times)
    legend = (
        *(el("span", line.name, style=f"--colour:var(--{line.colour})") for line in lines),
        *(el("span", one.name, class_="moment", style=f"--colour:var(--{one.colour})") for one in moments),
    )
    caption = el("figcaption", title, " ", el("span", unit, class_="soft"))
    plot = el("div", drawing, *y_labels, *x_labels, class_="plot")
    return el("figure", caption, plot, el("div", *legend, class_="legend"), class_="chart")


def _segments(line: ChartLine, end_s: float, top: float) -> Iterator[str]:
    for is_known, points in groupby(line.points, key=lambda point: point[1] is not None):
        if is_known:
            places = (f"{100 * at / end_s:.2f} {100 - 100 * (value or 0) / top:.1f}" for at, value in points)
            yield f"M{'L'.join(places)}h0"


def _path(drawn: str, colour: str, class_: str = "") -> Html:
    return el("path", d=Html(drawn), class_=class_, style=f"--colour:var(--{colour})")
