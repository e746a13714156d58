"""The campaign report's list of trials, with its filters and its side-by-side view.

Without JavaScript, the list shows all trials. The script only hides rows and copies markup that is already escaped.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

from drillyard.campaigns.records import PAGE, TrialResult
from drillyard.campaigns.reports.text_report import first_failure_reason
from drillyard.campaigns.summary import SCORES, CampaignSummary
from drillyard.drills.grading import GradeResult
from drillyard.drills.reports.text_report import format_milestones
from drillyard.drills.reports.text_summary import CHARGE_LABELS, format_score_cell
from drillyard.drills.reports.trial_view import TONES, status_label
from drillyard.html.markup import Html, el, key_value_table, link, section, table

Href = Callable[[str], str]
STYLE = """
#pair{width:min(70rem,calc(100vw - 1rem))}.sides{display:grid;grid-template-columns:1fr 1fr;gap:1.5rem}
.sides>*{min-width:0}.sides .facts td{min-width:0}@media(max-width:40rem){.sides{grid-template-columns:1fr}}
"""
SCRIPT = """
const byId = id => document.getElementById(id)
const rows = [...document.querySelectorAll('tr[data-seed]')], filters = byId('filters').elements
function applyFilters() {
  const matches = row =>
    ['operator', 'drill', 'result'].every(key => ['', row.dataset[key]].includes(filters[key].value))
    && (row.dataset.reasons ?? '').includes(filters.reason.value)
    && row.querySelector('template').content.textContent.toLowerCase().includes(filters.text.value.toLowerCase())
  for (const row of rows) row.hidden = !matches(row)
  byId('count').textContent = `${rows.filter(row => !row.hidden).length} of ${rows.length} attempts`
}
function compare(row) {
  const latest = new Map(rows
    .filter(one => one.dataset.drill === row.dataset.drill && one.dataset.seed === row.dataset.seed)
    .concat(row).map(one => [one.dataset.operator, one]))
  const first = [row.dataset.operator, [...latest.keys()].find(name => name !== row.dataset.operator)]
  byId('pair-title').textContent = `${row.dataset.drill}, seed ${row.dataset.seed}`
  document.querySelectorAll('.sides select').forEach((select, side) => {
    select.onchange = () => select.nextElementSibling.replaceChildren(
      latest.get(select.value)?.querySelector('template').content.cloneNode(true) ?? 'No trial with this seed.')
    select.value = first[side]
    select.onchange()
  })
  byId('pair').showModal()
}
byId('filters').oninput = applyFilters
byId('filters').onsubmit = () => false
for (const row of rows) row.querySelector('button')?.addEventListener('click', () => compare(row))
for (const cell of document.querySelectorAll('.matrix a')) cell.onclick = () => {
  byId('filters').reset()
  for (const key of ['operator', 'drill']) filters[key].value = cell.dataset[key]
  applyFilters()
}
applyFilters()
"""


def render_trials(summary: CampaignSummary, href: Href) -> Html:
    attempts = [attempt for trial in summary.trials for attempt in (*trial.earlier, (trial.result, trial.folder))]
    choices = {
        "operator": list(summary.operators),
        "drill": summary.drills,
        "result": [result.value for result in GradeResult],
        "reason": sorted({reason for result, _ in attempts for reason in _reason_kinds(result)}),
    }
    filters = el(
        "form",
        *(el("label", name.capitalize(), _select(name, options, has_all=True)) for name, options in choices.items()),
        el("label", "Text", Html('<input name="text" type="search" placeholder="Reason or action"/>')),
        id="filters",
        class_="tools",
    )
    rows = (_render_row(*attempt, href, can_compare=len(summary.operators) > 1) for attempt in attempts)
    side = el("div", _select("operator", summary.operators, has_all=False), el("div"))
    close = el("form", el("h2", id="pair-title"), el("button", "Close"), method="dialog", class_="titled")
    return section(
        "Trials",
        "trials",
        filters,
        el("p", id="count", class_="soft", aria_live="polite"),
        table(("operator", "drill", "seed", "result", "score", "reason", ""), rows, "stack"),
        el("dialog", close, el("div", side, side, class_="sides"), id="pair", aria_labelledby="pair-title"),
    )


def _select(name: str, options: Iterable[str], *, has_all: bool) -> Html:
    first = Html('<option value="">all</option>' if has_all else "")
    return el("select", first, *(el("option", one, value=one) for one in options), name=name, aria_label=name)


def _reason_kinds(result: TrialResult) -> list[str]:
    failed = [name for name in SCORES if (part := getattr(result.grade, name)) and not part.passed]
    return ["provider unavailable"] if result.grade.is_unavailable else failed + ["crash"] * bool(result.error)


def _render_row(result: TrialResult, folder: str, href: Href, *, can_compare: bool) -> Html:
    key, grade, report = result.key, result.grade, href(f"{folder}/{PAGE}") if result.has_tape else ""
    verdict = status_label(grade.result.value, TONES[grade.result])
    cells = key.operator, key.drill, link(report, result.seed), verdict, format_score_cell(grade.score)
    return el(
        "tr",
        *(el("td", cell) for cell in cells),
        el("td", first_failure_reason(result), class_="say"),
        el("td", el("button", "Compare") if can_compare else "", _render_side(result, verdict, report)),
        data_operator=key.operator,
        data_drill=key.drill,
        data_seed=str(result.seed),
        data_result=grade.result.value,
        data_reasons=",".join(_reason_kinds(result)),
    )


def _render_side(result: TrialResult, verdict: Html, report: str) -> Html:
    grade = result.grade
    facts = (
        ("result", verdict),
        ("score", format_score_cell(grade.score)),
        *((name, "passed" if part.passed else "failed") for name in SCORES if (part := getattr(grade, name))),
        *((label, f"{getattr(grade.charges, name):.1f} s") for name, label in CHARGE_LABELS.items() if grade.charges),
        ("action calls", result.calls),
        ("times", format_milestones(grade.clocks)),
    )
    return el(
        "template",
        key_value_table(facts),
        el("pre", "\n".join(result.timeline), class_="block") if result.timeline else "",
        *(el("p", reason, class_="bad") for reason in grade.reasons),
        el("p", link(report, "Full report with transcript")) if report else "",
    )
