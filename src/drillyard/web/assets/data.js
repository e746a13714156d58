// The page's data: the state that the server pushes, and the reads that the visible view asks for.

const state = {}
const reads = new Map()
const lastGoodReads = new Map() // the least recent first
const storeNames = new Map() // by store ID; the state has no IDs while PD is down
const TYPING_PAUSE_MS = 150
const MAX_REMEMBERED_READS = 200
const PD_WAIT_S = 0.3
const SLOW_READ_S = 5
const PD_READS = ['view:stores', 'view:regions', 'view:pd', 'pd-get', 'schedulers', 'locks']

async function post(path, body) {
  try {
    const response = await fetch(path, { method: 'POST', body: JSON.stringify(body) })
    // Keep the digits of an integer that JavaScript would round, such as a timestamp.
    return JSON.parse(await response.text(), (_, value, { source } = {}) => /^\d{16,}$/.test(source) ? source : value)
  } catch {
    return { error: 'The dashboard server is not responding.' }
  }
}

// Return the latest result of a read, and repeat the read in the background once it is older than `everyS`.
// On a large or attached cluster, only recorded metrics refresh by themselves.
function read(name, args = {}, everyS = 5) {
  const key = JSON.stringify([name, args])
  if (!reads.has(key)) reads.set(key, { result: {}, dueAt: 0 })
  const entry = reads.get(key)
  entry.isShown = true
  if (!entry.askedAt && now() >= entry.dueAt && !document.hidden && ui.isConnected) {
    entry.askedAt = now()
    setTimeout(async () => {
      if (reads.get(key) !== entry) return
      entry.dueAt = Infinity
      if (state.pd_error) setTimeout(render, 1000 * PD_WAIT_S)
      entry.result = await post('view', { name, arguments: args })
      entry.askedAt = null
      if (!entry.result.error) remember(key, entry)
      if (entry.dueAt && (isLive() || name.startsWith('view:metric'))) entry.dueAt = now() + everyS
      render()
    }, args.text ? TYPING_PAUSE_MS : 0)
  }
  const error = entry.result.error ?? (needsPd(name, args) && explainWait(entry))
  return error ? { ...entry.lastGood ?? lastGoodReads.get(key), error } : entry.result
}

const needsPd = (name, args) => PD_READS.includes(name) || (name === 'view:settings' && args.text === 'pd')

// A request to a PD that hangs takes seconds to fail, but the health checks may know the error already.
function explainWait({ askedAt }) {
  const waitedS = askedAt ? now() - askedAt : 0
  if (state.pd_error && waitedS > PD_WAIT_S) return state.pd_error
  return isLive() && waitedS > SLOW_READ_S && `PD has not responded for ${formatDuration(waitedS)}`
}

// Keep a read's data after its view is closed, for the case that the view is opened again and the read fails.
function remember(key, entry) {
  entry.lastGood = { data: entry.result.data, readAt: now() }
  lastGoodReads.delete(key)
  lastGoodReads.set(key, entry.lastGood)
  if (lastGoodReads.size > MAX_REMEMBERED_READS) lastGoodReads.delete(lastGoodReads.keys().next().value)
}

const isLive = () => !state.is_large && !state.is_attached
const refreshReads = () => reads.forEach(entry => { entry.dueAt = 0 })

function forgetHiddenReads() {
  for (const [key, entry] of reads) {
    if (!entry.isShown) reads.delete(key)
    entry.isShown = false
  }
}

// Show a read's result with `build`. If the read failed, its error comes first, and then the last data.
function shown({ data, error, note, readAt }, build) {
  if (data === undefined && !error) return el('p', { class: 'soft loading' }, 'Loading…')
  return el('div', null,
    error && el('p', { class: 'callout warn' }, withCode(`Could not be read: ${error}`),
      readAt && el('small', null, `Showing the data from ${formatTime(readAt)}, ${formatAgo(now() - readAt)}.`)),
    data !== undefined && el('div', { class: error && 'stale' }, build(data)), note && soft(withCode(note)))
}

const problemList = problems => el('div', null, problems.slice(0, 5).map(text => el('p', { class: 'warn' }, withCode(text))),
  problems.length > 5 && soft(`and ${problems.length - 5} more`))
const memberNames = role => state.members.filter(one => !role || one.role === role).map(one => one.name)
const storeName = id => storeNames.get(Number(id)) ?? `store ${id}`
