// The page's frame and navigation. Every change rebuilds the visible view from the data, and `patch` applies the difference.

const CATALOGUE = JSON.parse(document.getElementById('lists').textContent)
const VIEWS = new Map(Object.entries({
  overview: overviewView, clients: clientsView, stores: storesView, regions: regionsView, pd: pdView,
  metrics: metricsView, logs: logsView, settings: settingsView, notices: noticesView, events: eventsView,
}))
const HEALTH_LABELS = { good: 'healthy', wait: 'checks pass', warn: 'degraded', bad: 'failing' }
const ui = { renderedAt: 0, isConnected: true, notice: '', focus: '' }

const viewTitle = (title, ...tools) => el('div', { class: 'titled' }, el('h1', { tabindex: -1 }, title), tools,
  !isLive() && button('Refresh', refreshReads))

function appBar() {
  const head = !state.result && state.head
  const kinds = [...new Set(state.members?.map(member => member.kind).filter(Boolean))].join(' and ')
  return el('header', { class: 'appbar' }, el('b', { class: 'brand' }, 'Drillyard'), el('span', null, 'cluster ', el('b', null, state.deployment)),
    head && [kinds && `${kinds} servers`, state.is_attached && 'attached', !state.may_act && 'read-only'].map(text => text && el('span', { class: 'badge' }, text)),
    head && ui.isConnected && el('a', { class: `badge ${head.tone}`, href: '#overview' }, HEALTH_LABELS[head.tone]),
    head && el('span', { class: 'updated' }, `updated ${formatTime(state.at)}`))
}

function clusterPage() {
  const [asked, member] = location.hash.slice(1).split('/')
  const current = member ? '' : VIEWS.has(asked) ? asked : 'overview'
  return el('div', { class: `layout ${state.trial ? 'drill' : ''}` },
    el('nav', { 'aria-label': 'Views' }, [...VIEWS.keys()].map(name => el('a', { href: `#${name}`, 'aria-current': name === current && 'page' }, formatLabel(name))),
      el('a', { href: 'runbook/', target: '_blank', 'aria-label': 'Runbook, in a new tab' }, 'Runbook ↗')),
    el('main', { 'data-key': location.hash },
      ui.notice && el('p', { class: 'callout titled toast', role: 'status' }, el('span', null, ui.notice), button('Dismiss', () => { ui.notice = '' })),
      member ? memberView(memberNames().find(name => encodeURIComponent(name) === member) ?? member) : VIEWS.get(current)()),
    state.trial && trialPanel(state.trial))
}

const waitingPage = () => el('main', { class: 'result' }, el('h1', null, state.practice ? 'Starting your cluster…' : 'Checking the cluster…'),
  state.practice && soft('This takes a few seconds, and up to a minute for some drills.'))

function render() {
  ui.renderedAt = now()
  const isLost = !ui.isConnected && (state.practice || !state.result)
  patch(document.getElementById('app'), el('div', { id: 'app' }, appBar(),
    isLost && el('p', { class: 'callout warn', role: 'alert' }, 'Disconnected, so this is the last known state. If the command has exited, run it again and open the new URL.'),
    state.result ? resultPage(state.result) : state.head ? clusterPage() : waitingPage(),
    !state.result && dialog && actionDialog(dialog)))
  forgetHiddenReads()
  if (dialog && !dialog.isShown) {
    dialog.isShown = true
    document.querySelector('dialog')?.showModal()
  }
  if (ui.focus) document.querySelector(ui.focus)?.focus()
  ui.focus = ''
  document.title = `${!state.result && ['warn', 'bad'].includes(state.head?.tone) ? '⚠ ' : ''}${state.deployment ?? ''} · Drillyard`
}

function applyUpdate(sections) {
  if (state.practice && sections.practice && sections.practice.round !== state.practice.round) {
    source.close()
    return location.replace(location.pathname) // a new drill starts with a clean page
  }
  if (sections.result) scrollTo(0, 0)
  Object.assign(state, sections)
  for (const { store_id, name } of sections.members ?? []) if (store_id) storeNames.set(store_id, name)
  ui.isConnected = true
  render()
}

const source = new EventSource('events')
source.onmessage = event => applyUpdate(JSON.parse(event.data))
source.onerror = () => {
  if (state.result && !state.practice) source.close() // the server has exited
  ui.isConnected = false
  render()
}
addEventListener('hashchange', () => {
  ui.focus = 'h1'
  Object.assign(timeAxis, { pointedAt: null, drag: null })
  render()
  scrollTo(0, 0)
})
setInterval(() => document.hidden || state.result || render(), 1000)
render()
