// The time range that all charts share: the last minutes, or a part of them that was selected by dragging on a chart.

const MIN_LIVE_S = 30
const MIN_ZOOM_S = 5
const MIN_DRAG_PX = 5
const timeAxis = {
  spanS: 300,
  zoom: null, // { start, end }
  drag: null, // { from, to, x, range }; the range stands still during a drag
  pointedAt: null,
}

// The range starts no earlier than the cluster, so that the charts of a new one are not mostly empty.
function liveRange() {
  const end = ui.renderedAt
  return { start: end - Math.min(timeAxis.spanS, Math.max(MIN_LIVE_S, end - state.began_at)), end, isLive: true }
}

const visibleRange = () => timeAxis.drag?.range ?? timeAxis.zoom ?? liveRange()
const draggedRange = ({ from, to }) => ({ start: Math.min(from, to), end: Math.max(from, to) })

// Return the event handlers of a plot that shows this range.
function pointerHandlers(range) {
  const timeAt = event => {
    const box = event.currentTarget.getBoundingClientRect()
    return range.start + (range.end - range.start) * Math.min(1, Math.max(0, (event.clientX - box.left) / box.width))
  }
  return {
    onpointerdown: event => {
      if (event.button !== 0) return
      event.currentTarget.setPointerCapture(event.pointerId)
      timeAxis.drag = { from: timeAt(event), to: timeAt(event), x: event.clientX, range }
    },
    onpointermove: event => {
      timeAxis.pointedAt = timeAt(event)
      if (timeAxis.drag) timeAxis.drag.to = timeAxis.pointedAt
    },
    onpointerup: event => {
      const { drag } = timeAxis
      timeAxis.drag = null
      if (!drag || Math.abs(event.clientX - drag.x) < MIN_DRAG_PX) return
      const { start, end } = draggedRange(drag)
      timeAxis.zoom = { start: Math.min(start, end - MIN_ZOOM_S), end }
    },
    onpointercancel: () => { timeAxis.drag = null },
    onpointerleave: () => { timeAxis.pointedAt = null },
    ondblclick: () => { timeAxis.zoom = null },
  }
}

function timeRange() {
  const { zoom } = timeAxis
  const choice = { get spanS() { return zoom ? '' : timeAxis.spanS }, set spanS(value) { Object.assign(timeAxis, { spanS: Number(value), zoom: null }) } }
  return [
    zoom && button(`Reset zoom (${formatTime(zoom.start)} to ${formatTime(zoom.end)})`, () => { timeAxis.zoom = null }, { class: 'main', 'aria-label': 'Reset zoom' }),
    tabs(choice, 'spanS', { 60: '1 min', 300: '5 min', 900: '15 min', 1800: '30 min' }, 'Time range')]
}
