// Line charts over time, with the markup and styles of html/chart.py.

const SERIES_COLOURS = ['#2f7ed8', '#e8710a', '#2e9e5b', '#c94fb5', '#17a2b8', '#a38b00', '#8a6fe8', '#7d8894']
const MOMENT_COLOURS = { fault: 'var(--warn)', alert: 'var(--bad)', action: 'var(--notice)' }
const MIN_SPAN_S = 30

function axisTicks(lowest, highest, isBytes) {
  const span = highest - lowest || 1
  const unit = isBytes && span > 4 ? 2 ** Math.ceil(Math.log2(span / 4)) : 10 ** Math.floor(Math.log10(span / 4))
  const step = unit * [1, 2, 5, 10, 20].find(factor => 4 * unit * factor >= span)
  const first = Math.floor(lowest / step)
  return Array.from({ length: Math.ceil((lowest + span) / step) - first + 1 }, (_, index) => (first + index) * step)
}

function momentsSince(start) {
  const timesOf = lane => state.events.filter(event => event.lane === lane).map(event => event.at)
  const times = { fault: timesOf('fault'), alert: state.trial?.tickets.map(one => one.at) ?? timesOf('incident'), action: timesOf('action') }
  return Object.entries(times).map(([name, all]) => [name, all.filter(at => at >= start)]).filter(([, all]) => all.length)
}

// Each line has a `name` and `points` of [time, value], and may have a `colour`. The legend shows the latest values,
// or those under the pointer. The time axis starts with the data, so that a new chart is not mostly empty.
function chart(title, unit, allLines, { format = formatNumber, empty = 'No data in this time range.', gapS = Infinity } = {}) {
  const end = now()
  const lines = allLines.map((line, index) => ({
    name: line.name, colour: line.colour ?? SERIES_COLOURS[index % SERIES_COLOURS.length],
    points: line.points.filter(([at]) => at >= end - ui.spanS),
  }))
  const known = lines.flatMap(line => line.points).filter(([, value]) => value !== null)
  const caption = el('figcaption', null, title, ' ', el('span', { class: 'soft' }, unit))
  if (!known.length) return el('figure', { class: 'chart' }, caption, soft(empty))

  const start = Math.min(end - MIN_SPAN_S, ...known.map(([at]) => at))
  const values = known.map(([, value]) => value)
  const ticks = axisTicks(Math.min(0, ...values), Math.max(0, ...values), format === formatBytes)
  const x = at => (100 * (at - start) / (end - start)).toFixed(2)
  const y = value => 100 * (value - ticks[0]) / (ticks.at(-1) - ticks[0])
  const path = (parts, colour, kind) => el('path', { d: parts.join(''), class: kind, style: `--colour:${colour}` })
  const step = ([at, value], index, points) => {
    const isJoined = index > 0 && points[index - 1][1] !== null && at - points[index - 1][0] < gapS
    return value === null ? '' : `${isJoined ? 'L' : 'M'}${x(at)} ${(100 - y(value)).toFixed(1)}h0`
  }
  const pointedAt = ui.pointedAt >= start ? ui.pointedAt : null
  const reading = line => {
    const [at, value] = line.points.findLast(([at]) => at <= (pointedAt ?? end)) ?? []
    return value == null || (pointedAt ?? end) - at > gapS ? 'no data' : format(value)
  }
  const onpointermove = event => {
    const box = event.currentTarget.getBoundingClientRect()
    ui.pointedAt = start + (end - start) * (event.clientX - box.left) / box.width
  }
  const moments = momentsSince(start)
  return el('figure', { class: 'chart' }, caption,
    el('div', { class: 'plot', onpointermove, onpointerleave: () => { ui.pointedAt = null } },
      el('svg', { viewBox: '0 0 100 100', preserveAspectRatio: 'none', role: 'img', 'aria-label': `${title} over time` },
        path([...ticks.slice(1).map(tick => `M0 ${100 - y(tick)}H100`), pointedAt ? `M${x(pointedAt)} 0V100` : ''], 'none', 'grid'),
        moments.map(([name, times]) => path(times.map(at => `M${x(at)} 0V100`), MOMENT_COLOURS[name], 'moment')),
        lines.map(line => path(line.points.map(step), line.colour))),
      ticks.map(tick => el('span', { class: 'y', style: `bottom:${y(tick)}%` }, format(tick))),
      [start, (start + end) / 2, end].map(at => el('span', { class: 'x', style: `left:${x(at)}%` }, at === end ? 'now' : formatTime(at)))),
    el('div', { class: 'legend' },
      lines.map(line => el('span', { style: `--colour:${line.colour}` }, `${line.name} `, el('b', null, reading(line)))),
      moments.map(([name]) => el('span', { class: 'moment', style: `--colour:${MOMENT_COLOURS[name]}` }, name))))
}

const timeRange = () => tabs(ui, 'spanS', { 60: '1 min', 300: '5 min', 900: '15 min', 1800: '30 min' }, 'Time range')
