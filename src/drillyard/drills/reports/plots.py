"""SVG plots for a trial's timeline. They share one time axis, so simultaneous events line up.

Each plot stretches to fill its container. Labels are kept outside the SVG so that they stay legible on a phone.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from drillyard.html.markup import Html, el

WIDTH, HEIGHT = 1000, 100  # size of the SVG viewBox
STYLE = """
.run{display:grid;grid-template-columns:max-content max-content 1fr;gap:.35rem .9rem;align-items:center;margin:.6rem 0}
.run b{font-weight:500}.run svg{display:block;width:100%;height:1.1rem;background:var(--panel);border-radius:3px;
overflow:visible}
.run path{fill:none;stroke:var(--link);stroke-width:1.5;vector-effect:non-scaling-stroke;stroke-linejoin:round}
.run path.bar{stroke-width:5}.run path.dot{stroke-width:9;stroke-linecap:round;opacity:.8}
.run path.at{stroke:var(--soft);stroke-width:1;stroke-dasharray:3 3}
.run path.bad{stroke:var(--bad)}.run path.good{stroke:var(--good)}.run path.notice{stroke:var(--notice)}
.run .scale{display:flex;justify-content:space-between;grid-column:3}
@media(max-width:40rem){.run{grid-template-columns:auto auto}.run .num{white-space:normal;text-align:right}
.run svg,.run .scale,.run .none{grid-column:1/-1}}
"""


@dataclass(frozen=True, slots=True)
class Axis:
    """A time axis from 0 to `end_s`. Every plot shows a dashed line at each time in `marks`."""

    end_s: float
    marks: Sequence[float] = ()

    def draw_scale(self) -> Html:
        return el("div", el("span", "0 s"), el("span", f"{self.end_s:.0f} s"), class_="scale soft")

    def draw_bars(self, name: str, spans: Iterable[tuple[float, float]], tone: str) -> Html:
        """Draw a horizontal bar for each (start, end) span."""
        drawn = (
            f"M{self._time_to_x(start):.1f} 50H{max(self._time_to_x(end), self._time_to_x(start) + 2):.1f}"
            for start, end in spans
        )
        return self._render_svg(name, [_svg_path("".join(drawn), f"bar {tone}")])

    def draw_dots(self, name: str, times: Iterable[float], tone: str) -> Html:
        return self._render_svg(name, [self._dots_path(times, tone)])

    def draw_distribution(self, name: str, times: Iterable[float], middle: tuple[float, float] | None) -> Html:
        """Draw a dot for each time, over a bar that spans the interval `middle`."""
        bar = f"M{self._time_to_x(middle[0]):.1f} 50H{self._time_to_x(middle[1]):.1f}" if middle is not None else ""
        return self._render_svg(name, [_svg_path(bar, "bar good"), self._dots_path(times, "")])

    def _dots_path(self, times: Iterable[float], tone: str) -> Html:
        return _svg_path("".join(f"M{self._time_to_x(at):.1f} 50h0" for at in times), f"dot {tone}")

    def _render_svg(self, name: str, paths: Sequence[Html]) -> Html:
        marks = "".join(f"M{self._time_to_x(at):.1f} 0V{HEIGHT}" for at in self.marks)
        return el(
            "svg",
            _svg_path(marks, "at"),
            *paths,
            viewBox=f"0 0 {WIDTH} {HEIGHT}",
            preserveAspectRatio="none",
            role="img",
            aria_label=name,
        )

    def _time_to_x(self, at: float) -> float:
        return WIDTH * min(max(at / self.end_s, 0.0), 1.0) if self.end_s > 0 else 0.0


def plot_row(name: str, text: object, plot: Html) -> tuple[Html, ...]:
    """Return the label, value and plot cells for one row of the `.run` CSS grid."""
    return el("b", name), el("span", text, class_="num"), plot or el("span", class_="none")


def _svg_path(drawn: str, class_: str) -> Html:
    return el("path", d=Html(drawn), class_=class_) if drawn else Html()
