// The page's data: the state that the server pushes, and the reads that the visible view asks for.

const state = {}
const reads = new Map()
const TYPING_PAUSE_MS = 150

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
  if (!entry.isLoading && now() >= entry.dueAt && !document.hidden && ui.isConnected) {
    entry.isLoading = true
    setTimeout(async () => {
      if (reads.get(key) !== entry) return
      entry.dueAt = Infinity
      entry.result = { data: entry.result.data, ...await post('view', { name, arguments: args }) }
      entry.isLoading = false
      if (entry.dueAt && (isLive() || name.startsWith('view:metric'))) entry.dueAt = now() + everyS
      render()
    }, args.text ? TYPING_PAUSE_MS : 0)
  }
  return entry.result
}

const isLive = () => !state.is_large && !state.is_attached
const refreshReads = () => reads.forEach(entry => { entry.dueAt = 0 })

function forgetHiddenReads() {
  for (const [key, entry] of reads) {
    if (!entry.isShown) reads.delete(key)
    entry.isShown = false
  }
}

// Show a read's result with `build`, or why there is none.
function shown({ data, error, note }, build) {
  if (data === undefined) return error ? el('p', { class: 'warn' }, withCode(`Could not be read: ${error}`)) : el('p', { class: 'soft loading' }, 'Loading…')
  return el('div', null, el('div', { class: error && 'stale' }, build(data)), note && soft(withCode(note)),
    error && el('p', { class: 'warn' }, withCode(`This is out of date. The latest read failed: ${error}`)))
}

const problemList = problems => el('div', null, problems.slice(0, 5).map(text => el('p', { class: 'warn' }, withCode(text))),
  problems.length > 5 && soft(`and ${problems.length - 5} more`))
const memberNames = role => state.members.filter(one => !role || one.role === role).map(one => one.name)
const storeName = id => state.members.find(one => one.store_id === Number(id))?.name ?? `store ${id}`
