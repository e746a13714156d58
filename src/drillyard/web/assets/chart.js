// Line charts over time, with the markup and styles of html/chart.py.

const SERIES_COLOURS = ['#2f7ed8', '#e8710a', '#2e9e5b', '#c94fb5', '#17a2b8', '#a38b00', '#8a6fe8', '#7d8894']
const MOMENT_COLOURS = { fault: 'var(--warn)', alert: 'var(--bad)', action: 'var(--notice)' }

function axisTicks(lowest, highest, isBytes) {
  const span = highest - lowest || 1
  const unit = isBytes && span > 4 ? 2 ** Math.ceil(Math.log2(span / 4)) : 10 ** Math.floor(Math.log10(span / 4))
  const step = unit * [1, 2, 5, 10, 20].find(factor => 4 * unit * factor >= span)
  const first = Math.floor(lowest / step)
  return Array.from({ length: Math.ceil((lowest + span) / step) - first + 1 }, (_, index) => (first + index) * step)
}

function momentsIn({ start, end }) {
  const timesOf = lane => state.events.filter(event => event.lane === lane).map(event => event.at)
  const times = { fault: timesOf('fault'), alert: state.trial?.tickets.map(one => one.at) ?? timesOf('incident'), action: timesOf('action') }
  return Object.entries(times).map(([name, all]) => [name, all.filter(at => at >= start && at <= end)]).filter(([, all]) => all.length)
}

// Each line has a `name` and `points` of [time, value], and may have a `colour`. It has a gap where a value is null, or
// where its points are more than `gapS` apart. The legend shows the last values, or those under the pointer.
function chart(title, unit, allLines, { gapS, format = formatNumber, empty = 'No data in this time range.' }) {
  const range = visibleRange()
  const { start, end } = range
  const isVisible = at => at >= start && at <= end
  // A line reaches the edge through its nearest point outside the range.
  const isDrawn = ([at], index, points) => (points[index + 1]?.[0] ?? at) >= start && (points[index - 1]?.[0] ?? at) <= end
  const lines = allLines.map((line, index) => ({
    name: line.name, colour: line.colour ?? SERIES_COLOURS[index % SERIES_COLOURS.length],
    points: line.points.filter(([at]) => at >= start - gapS && at <= end + gapS).filter(isDrawn),
  }))
  const values = lines.flatMap(line => line.points).map(([, value]) => value).filter(value => value !== null)
  const ticks = axisTicks(Math.min(0, ...values), Math.max(0, ...values), format === formatBytes)
  const x = at => (100 * (at - start) / (end - start)).toFixed(2)
  const y = value => 100 * (value - ticks[0]) / (ticks.at(-1) - ticks[0])
  const path = (parts, colour, kind) => el('path', { d: parts.join(''), class: kind, style: `--colour:${colour}` })
  const step = ([at, value], index, points) => {
    const isJoined = index > 0 && points[index - 1][1] !== null && at - points[index - 1][0] <= gapS
    return value === null ? '' : `${isJoined ? 'L' : 'M'}${x(at)} ${(100 - y(value)).toFixed(1)}h0`
  }
  const pointedAt = isVisible(timeAxis.pointedAt) ? timeAxis.pointedAt : null
  const reading = line => {
    const [at, value] = line.points.findLast(([at]) => at <= (pointedAt ?? end)) ?? []
    return value == null || (pointedAt ?? end) - at > gapS ? 'no data' : format(value)
  }
  const moments = momentsIn(range)
  const selected = timeAxis.drag && draggedRange(timeAxis.drag)
  return el('figure', { class: 'chart' }, el('figcaption', null, title, ' ', el('span', { class: 'soft' }, unit)),
    el('div', { class: 'plot', title: 'Drag to zoom all charts', ...pointerHandlers(range) },
      el('svg', { viewBox: '0 0 100 100', preserveAspectRatio: 'none', role: 'img', 'aria-label': `${title} over time` },
        path(selected ? [`M${x(selected.start)} 0V100H${x(selected.end)}V0z`] : [], 'none', 'selection'),
        path([...ticks.slice(1).map(tick => `M0 ${100 - y(tick)}H100`), pointedAt ? `M${x(pointedAt)} 0V100` : ''], 'none', 'grid'),
        moments.map(([name, times]) => path(times.map(at => `M${x(at)} 0V100`), MOMENT_COLOURS[name], 'moment')),
        lines.map(line => path(line.points.map(step), line.colour))),
      [start, (start + end) / 2, end].map(at => el('span', { class: 'x', style: `left:${x(at)}%` }, at === end && range.isLive ? 'now' : formatTime(at))),
      values.length ? ticks.map(tick => el('span', { class: 'y', style: `bottom:${y(tick)}%` }, format(tick))) : el('p', null, empty)),
    el('div', { class: 'legend' },
      lines.map(line => el('span', { style: `--colour:${line.colour}` }, `${line.name} `, el('b', null, reading(line)))),
      moments.map(([name]) => el('span', { class: 'moment', style: `--colour:${MOMENT_COLOURS[name]}` }, name))))
}
