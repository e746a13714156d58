'use strict'
// To prevent HTML injection, create all elements with `el`, which inserts data only as text nodes and attributes.

const $ = id => document.getElementById(id)
const CATALOGUE = JSON.parse($('lists').textContent)
const ACTIONS = new Map(CATALOGUE.actions.map(action => [action.name, action]))
const SPANS = [30, 60, 120, 300, 600, 1800]
const LANES = { incident: 'incidents', outage: 'write outages', fault: 'faults', action: 'actions', member: 'members', gate: 'health checks' }
const EVENT_LABELS = { outage: 'write outage', gate: 'health check' }
const TONES = { running: 'good', exited: 'bad', down: 'bad' }
const state = {}
const view = { span: 300, end: null } // the visible time range in seconds; a null end follows the current time

// ---- elements ----

function el(name, attributes, ...inner) {
  const element = ['svg', 'path'].includes(name)
    ? document.createElementNS('http://www.w3.org/2000/svg', name) : document.createElement(name)
  for (const [key, value] of Object.entries(attributes ?? {})) {
    if (typeof value === 'function') element.addEventListener(key, value)
    else if (value !== false && value !== undefined && value !== null) element.setAttribute(key, value === true ? '' : value)
  }
  element.append(...inner.flat(9).filter(one => one !== null && one !== undefined && one !== false))
  return element
}

// Re-render a container if its data has changed, preserving the keyboard focus.
const lastRendered = new Map()
function draw(container, data, build) {
  const json = JSON.stringify(data)
  if (lastRendered.get(container) === json) return
  lastRendered.set(container, json)
  const key = container.contains(document.activeElement) ? document.activeElement.dataset.key : undefined
  container.replaceChildren(...[build()].flat(9).filter(Boolean))
  if (key) container.querySelector(`[data-key="${CSS.escape(key)}"]`)?.focus()
}

const button = (text, key, click, more) => el('button', { type: 'button', 'data-key': key, click, ...more }, text)
const withInlineCode = text => text.split('`').map((part, at) => at % 2 ? el('code', null, part) : part)
const detailRow = (name, text) => text && [el('dt', null, name), el('dd', null, withInlineCode(text))]
const formatTime = at => new Date(at * 1000).toISOString().slice(11, 19)
const formatDuration = seconds => seconds < 120 ? `${Math.round(seconds)} s` : `${Math.round(seconds / 60)} min`
const formatCount = (count, noun) => `${count} ${noun}${count === 1 ? '' : 's'}`

const SPELLINGS = { pd: 'PD', tikv: 'TiKV', etcd: 'etcd', gc: 'GC', id: 'ID', pid: 'PID', dir: 'directory', s: '(seconds)' }
const LABELS = {
  set: 'Set PD config',
  config: 'PD config',
  ago_s: 'Seconds ago',
  keep_s: 'History to keep (seconds)',
  last_s: 'Time range (seconds)',
  older_s: 'Older than (seconds)',
}

// Turn an action or parameter name into a label, for example "run-gc" into "Run GC".
const formatLabel = name => LABELS[name] ?? name.split(/[-_]/)
  .map((word, index) => SPELLINGS[word] ?? (index ? word : word[0].toUpperCase() + word.slice(1))).join(' ')

// ---- headline ----

function drawHeadline() {
  const head = state.head
  const last = head.last
  $('head').className = `head ${head.tone}`
  draw($('title'), head.title, () => withInlineCode(head.title))
  document.title = `${['good', 'wait'].includes(head.tone) ? '' : '⚠ '}${state.deployment}: ${$('title').textContent}`
  const offers = head.offers ?? []
  draw($('summary'), [head, state.tolerates, state.is_surveyed], () => [
    el('dl', { class: 'steps' },
      head.since && detailRow('started', `${formatTime(head.since)} UTC`), detailRow('impact', head.cost), detailRow('data', head.data), detailRow('fix', head.fix),
      (head.details ?? []).map(detail => detailRow(...detail)),
      detailRow('background', (head.meaning ?? []).join(' ')), detailRow('also', (head.others ?? []).join('; ')),
      state.tolerates.length > 0 && [el('dt', null, 'fault tolerance'), el('dd', null, state.tolerates.map(line => el('div', null, withInlineCode(line))))],
      !state.is_surveyed && !state.trial && detailRow('findings', 'being collected…'),
      last && detailRow('last incident', `${last.text}, at ${formatTime(last.at)} UTC, resolved after ${formatDuration(last.end - last.at)}. ${last.cost}`)),
    offers.length > 0 && el('div', { class: 'tools' }, offers.map(({ action, member, is_main }) =>
      button(`${formatLabel(action)} ${member}…`, `head ${action} ${member}`, () => openActionDialog([action], { member }), { class: is_main ? 'main' : '' })))])
}

// ---- findings ----

function drawFindings() {
  const listed = state.findings.filter(finding => !finding.is_headline)
  $('findings-section').hidden = !listed.length
  $('findings-title').textContent = listed.length < state.findings.length ? 'Other findings' : 'Findings'
  draw($('findings'), listed, () => listed.map(finding => el('article', { class: `finding ${finding.severity}` },
    el('p', null, el('span', { class: `mark ${finding.severity === 'critical' ? 'bad' : 'warn'}` }, finding.severity), ' ',
      el('b', null, finding.cause), ': ', withInlineCode(finding.measured)),
    el('dl', { class: 'steps' }, finding.details.map(detail => detailRow(...detail))))))
}

// ---- trial ----

const formatMinutes = seconds => `${Math.floor(seconds / 60)}:${String(Math.floor(seconds % 60)).padStart(2, '0')}`
const trialCauses = () => ({ ...CATALOGUE.causes, ...state.causes })
const selectedResolution = () => $('answer').elements.closing.value

function drawTrial() {
  const trial = state.trial
  $('trial').hidden = !trial
  $('answer').hidden = !trial?.may_answer || Boolean(trial.closing)
  if (!trial) return
  drawClock()
  const causes = Object.keys(trialCauses()).sort()
  draw($('cause'), causes, () => [el('option', { value: '' }, 'Choose…'), causes.map(name => el('option', null, name))])
  draw($('task'), trial.task, () => trial.task)
  draw($('tickets'), trial.tickets, () => trial.tickets.length
    ? trial.tickets.map(ticket => el('p', null, el('span', { class: `mark ${ticket.is_open ? 'bad' : 'good'}` },
      ticket.is_open ? 'active' : 'resolved'), ' ', el('b', null, withInlineCode(ticket.text)), ' ', el('span', { class: 'soft num' }, `${formatTime(ticket.at)} UTC`)))
    : el('p', null, 'No alerts yet.'))
  draw($('answers'), [trial.answers, trial.closing, trial.may_answer], () => [
    Object.entries(trial.answers).map(([subject, cause]) => el('p', null, 'Diagnosis: ', el('b', null, cause), ` in ${subject || 'the cluster'} `,
      trial.may_answer && button(subject ? 'Withdraw' : 'Withdraw all', `withdraw ${subject}`,
        () => submitAnswer('withdraw', { members: subject ? [subject] : [] })))),
    trial.closing && el('p', null, 'Resolution: ', el('b', null, trial.closing), '. The grade will appear in the terminal where you started the trial.')])
  const names = state.members.map(member => member.name)
  draw($('subjects'), names, () => names.map(name => el('label', null, el('input', { type: 'checkbox', value: name }), ` ${name}`)))
}

function drawClock() {
  const { paged_at, due_at } = state.trial ?? {}
  const left = due_at - now()
  $('clock').textContent = paged_at
    ? `${formatMinutes(now() - paged_at)} since the first alert, ${left > 0 ? `at least ${formatMinutes(left)} left` : 'time is up'}` : ''
}

async function submitAnswer(name, given) {
  const { error } = await fetchJson('answer', { name, arguments: given })
  $('refusal').textContent = error ?? ''
  return !error
}

$('answer').addEventListener('change', () => {
  $('meaning').replaceChildren(...withInlineCode(trialCauses()[$('cause').value] ?? ''))
  $('close').disabled = !selectedResolution()
})
$('answer').addEventListener('submit', async event => {
  event.preventDefault()
  const boxes = [...$('subjects').querySelectorAll(':checked')]
  const members = [...boxes.map(box => box.value), $('job').value.trim()].filter(Boolean)
  if (!await submitAnswer('diagnose', { cause: $('cause').value, members })) return
  for (const box of boxes) box.checked = false
  $('job').value = $('cause').value = $('meaning').textContent = ''
})
$('close').addEventListener('click', () => submitAnswer(selectedResolution(), { note: $('note').value }))
setInterval(drawClock, 500)

// ---- members and health checks ----

function drawMembers() {
  draw($('members'), state.members, () => ['pd', 'tikv'].map(role =>
    el('div', { class: 'cards' }, state.members.filter(one => one.role === role).map(memberCard))))
}

function memberCard(member) {
  const isOff = member.store_state && !['Up', 'Offline'].includes(member.store_state)
  const tone = TONES[member.state] ?? 'warn'
  return el('article', { class: `card ${tone === 'good' && isOff ? 'warn' : tone}`, 'aria-label': member.name },
    el('div', null,
      el('p', { class: 'name' }, el('b', null, member.name), el('span', { class: `mark ${tone}` }, member.state),
        member.is_leader && el('span', null, 'PD leader'),
        member.is_critical && el('span', { class: 'mark warn' }, 'needed for quorum')),
      member.exit_text && el('p', null, member.exit_text),
      member.holds !== null && el('p', null, `${formatCount(member.holds, 'region')}, ${formatCount(member.leads, 'leader')}`,
        isOff && `; state in PD: ${member.store_state}`),
      el('p', { class: 'soft' }, member.addresses.client)),
    el('div', { class: 'tools' },
      button('Log', `log ${member.name}`, () => showLog(member.name), { 'aria-label': `Log for ${member.name}` }),
      member.can.length > 0 && button('Change…', `act ${member.name}`, () => openActionDialog(member.can, { member: member.name }),
        { 'aria-label': `Change ${member.name}` })))
}

function drawHealthChecks() {
  const marks = { holds: ['good', 'passed'], violated: ['bad', 'failed'], unknown: ['warn', 'unknown'] }
  draw($('gates'), state.gates, () => state.gates.map(gate => el('p', null, el('b', null, gate.gate), ' ',
    el('span', { class: `mark ${marks[gate.status][0]}` }, marks[gate.status][1]), ' ',
    el('span', { class: 'soft' }, withInlineCode(gate.found || gate.lacks.join('; '))))))
}

// ---- timeline ----

const now = () => Math.max(Date.now() / 1000, state.at)
const visibleRange = () => { const end = view.end ?? now(); return [end - view.span, end] }

function drawTimeline() {
  const [start, end] = visibleRange()
  const x = at => 1000 * Math.min(1, Math.max(0, (at - start) / view.span))
  const svg = (name, tall, ...paths) =>
    el('svg', { viewBox: '0 0 1000 100', preserveAspectRatio: 'none', role: 'img', 'aria-label': name, class: tall ? 'tall' : '' }, paths)
  const row = (name, caption, plot) => [el('b', null, name), el('span', { class: 'num' }, caption), plot]
  const inside = state.events.filter(event => event.at <= end && (event.end === null || (event.end ?? event.at) >= start))
  const rows = Object.entries(LANES).map(([lane, name]) => {
    const events = inside.filter(event => event.lane === lane)
    if (!events.length && !['incident', 'outage'].includes(lane)) return null
    const bars = events.map(event => [event.tone, `M${x(event.at)} 50H${Math.max(x(event.end === null ? end : event.end ?? event.at), x(event.at) + 5)}`])
    return row(name, events.length || 'none', svg(name, false, bars.map(([tone, d]) => el('path', { d, class: `bar ${tone}` }))))
  })
  const load = state.load.filter(second => second[0] >= start - 1 && second[0] <= end)
  const line = (column, peak) => {
    let d = '', before = 0
    for (const second of load) {
      if (second[column] === null) continue
      d += `${second[0] - before > 2.5 ? 'M' : 'L'}${x(second[0]).toFixed(1)} ${(95 - 90 * second[column] / peak).toFixed(1)}`
      before = second[0]
    }
    return d
  }
  const chartRow = (name, caption, columns) => {
    const peak = Math.max(1, ...load.flatMap(second => columns.map(([column]) => second[column] ?? 0)))
    return row(name, caption(peak), svg(name, true, columns.map(([column, tone]) => el('path', { d: line(column, peak), class: tone }))))
  }
  const failed = load.reduce((sum, second) => sum + second[2], 0)
  $('plots').replaceChildren(...[...rows,
    load.length > 0 && [
      chartRow('load', peak => [`peak ${Math.round(peak)}/s, `, el('span', { class: failed ? 'mark bad' : '' }, `${failed} failed`)], [[1, ''], [2, 'bad']]),
      chartRow('latency', peak => `peak p99 ${Math.round(peak)} ms`, [[3, ''], [4, 'notice']])],
    el('div', { class: 'scale soft num' }, [start, (start + end) / 2, end].map(at => el('span', null, formatTime(at))))].flat(3).filter(Boolean))
  $('span').textContent = formatDuration(view.span)
  const listed = inside.filter(event => event.at >= start || event.end !== undefined).reverse().slice(0, 200)
  draw($('events'), listed, () => listed.length
    ? el('ol', null, listed.map(eventItem))
    : el('p', null, `No events in this ${formatDuration(view.span)} window.`,
      !state.load.length && [' To generate load, run ', el('code', null, `${state.program} load --rate 100 --name ${state.deployment}`), ' in a terminal.']))
}

function eventItem(event) {
  const end = event.end === undefined ? '' : event.end === null ? ', ongoing' : `, for ${(event.end - event.at).toFixed(1)} s`
  return el('li', { class: event.tone },
    button(formatTime(event.at), `${event.lane} ${event.at} ${event.text}`, () => focusOn(event), { 'aria-label': `Zoom to ${formatTime(event.at)}` }),
    el('span', { class: 'soft' }, ` ${EVENT_LABELS[event.lane] ?? event.lane}${end}`),
    el('p', null, withInlineCode(event.text)), event.lane === 'incident' && el('p', { class: 'soft' }, event.cost))
}

function zoomTo(start, end) {
  view.span = Math.max(5, end - start)
  view.end = end >= now() ? null : end
  drawTimeline()
}

const focusOn = event => zoomTo(event.at - 15, (event.end ?? event.at) + 15)

const MOVES = {
  in: () => { view.span = SPANS.findLast(span => span < view.span) ?? SPANS[0] },
  out: () => { view.span = SPANS.find(span => span > view.span) ?? SPANS.at(-1) },
  back: () => { view.end = (view.end ?? now()) - view.span / 2 },
  on: () => { const end = (view.end ?? now()) + view.span / 2; view.end = end >= now() ? null : end },
  now: () => { view.end = null; view.span = 300 },
}
const KEYS = { '+': 'in', '=': 'in', '-': 'out', ArrowLeft: 'back', ArrowRight: 'on', 0: 'now' }

function moveTimeline(how) {
  MOVES[how]()
  if (state.head) drawTimeline()
}

for (const one of document.querySelectorAll('[data-zoom]')) one.addEventListener('click', () => moveTimeline(one.dataset.zoom))
$('plots').addEventListener('keydown', event => {
  if (!KEYS[event.key] || event.ctrlKey || event.metaKey || event.altKey) return
  event.preventDefault()
  moveTimeline(KEYS[event.key])
})
$('plots').addEventListener('pointerdown', event => {
  const box = $('plots').querySelector('svg')?.getBoundingClientRect()
  if (!box || event.button || event.clientX < box.left) return
  const [start] = visibleRange()
  const at = where => start + view.span * Math.min(1, Math.max(0, (where.clientX - box.left) / box.width))
  addEventListener('pointerup', done => {
    if (Math.abs(done.clientX - event.clientX) > 8) zoomTo(...[at(event), at(done)].sort((one, other) => one - other))
  }, { once: true })
})

// ---- member log ----

const log = { isChosen: false, isLoading: false, at: 0 }

function drawLog() {
  const names = state.members.map(member => member.name)
  const previous = $('whose').value
  draw($('whose'), names, () => names.map(name => el('option', null, name)))
  const selected = log.isChosen ? previous : state.head.members?.[0] ?? (previous || names[0])
  if (names.includes(selected)) $('whose').value = selected
  if (!document.hidden && Date.now() - log.at > 900) readLog()
}

async function readLog() {
  if (log.isLoading) return
  const name = $('whose').value
  log.isLoading = true
  log.at = Date.now()
  try {
    const { lines, error } = await fetchJson(`logs/${encodeURIComponent(name)}`)
    const container = $('log')
    const isAtEnd = container.scrollTop + container.clientHeight >= container.scrollHeight - 5
    draw(container, [name, lines ?? error], () => (lines ?? [['error', error]]).map(([mark, line]) => el('div', { class: mark }, line)))
    if (isAtEnd) container.scrollTop = container.scrollHeight
  } finally {
    log.isLoading = false
  }
  if (name !== $('whose').value) readLog()
}

function showLog(name) {
  log.isChosen = true
  $('whose').value = name
  readLog()
  $('log').scrollIntoView({ block: 'center' })
  $('log').focus({ preventScroll: true })
}

$('whose').addEventListener('change', () => { log.isChosen = true; readLog() })

// ---- regions ----

let region = 0
function drawRegions() {
  const regions = state.regions
  if (!regions) {
    draw($('regions'), null, () => el('p', null, 'Region placement is not available from PD.'))
    return
  }
  const regionCount = regions.rows.length
  $('regions-summary').textContent = `${regions.is_complete ? '' : 'Showing the first '}${formatCount(regionCount, 'region')}. ` +
    'Filled: leader. Outlined: follower. Striped: lagging or down replica.'
  draw($('regions'), regions, () => regions.stores.map((name, store) => {
    const held = regions.rows.map((row, at) => [row, at]).filter(([row]) => row[2].includes(store))
    return el('section', { style: `--cell:${regionCount > 60 ? 7 : 16}px` },
      el('h3', null, `${name}: ${formatCount(held.length, 'region')}, ${formatCount(held.filter(([row]) => row[1] === store).length, 'leader')}`),
      el('div', { class: 'cells' }, held.map(([row, at]) =>
        el('i', { 'data-at': at, class: row[3].includes(store) ? 'lacks' : row[1] === store ? 'leads' : '' }))))
  }))
  region = Math.min(region, Math.max(0, regionCount - 1))
  if (regionCount) showRegion(region)
}

function showRegion(at) {
  region = at
  const { stores, rows } = state.regions
  const [id, leader, peers, lagging] = rows[at]
  const replicas = peers.map(store => (stores[store] ?? 'an unknown store') + (lagging.includes(store) ? ' (lagging or down)' : ''))
  const text = `Region ${id}: leader ${stores[leader] ?? 'unknown'}; replicas on ${replicas.join(', ')}`
  if ($('region').textContent !== text) $('region').textContent = text
  for (const one of $('regions').querySelectorAll('.at')) one.classList.remove('at')
  for (const one of $('regions').querySelectorAll(`[data-at="${at}"]`)) one.classList.add('at')
}

$('regions').addEventListener('pointerover', event => { if (event.target.dataset.at) showRegion(Number(event.target.dataset.at)) })
$('regions').addEventListener('keydown', event => {
  const by = { ArrowRight: 1, ArrowDown: 1, ArrowLeft: -1, ArrowUp: -1 }[event.key]
  const regionCount = state.regions?.rows.length
  if (!by || !regionCount) return
  event.preventDefault()
  showRegion((region + by + regionCount) % regionCount)
})

// ---- actions ----

async function fetchJson(path, body) {
  const request = body && { method: 'POST', headers: { 'Content-Type': 'application/json' }, body: JSON.stringify(body) }
  try {
    return await (await fetch(path, request)).json()
  } catch {
    return { error: 'The dashboard server is not responding.' }
  }
}

let latestPrediction = 0
const currentAction = { name: '', given: {} }

function openActionDialog(names, given) {
  currentAction.given = given
  const choose = names.length > 1 && el('label', null, 'Action', el('select', { name: 'action', change: event => selectAction(event.target.value) },
    names.map(name => el('option', { value: name }, formatLabel(name)))))
  $('act-fields').replaceChildren(...[choose, el('div', { id: 'act-parameters' })].filter(Boolean))
  selectAction(names[0])
  $('act').showModal()
}

function selectAction(name) {
  const action = ACTIONS.get(name)
  currentAction.name = name
  $('act-title').textContent = formatLabel(name)
  $('act-about').replaceChildren(...withInlineCode(action.about))
  $('act-answer').hidden = true
  $('act-ask').hidden = !action.changes || !state.trial?.may_answer
  $('act-do').textContent = action.changes ? 'Run' : 'Show'
  $('act-parameters').replaceChildren(...action.parameters.map(parameterField),
    ...action.changes ? [el('label', null, 'Reason', el('input', { name: 'reason', autocomplete: 'off' }), el('small', null, 'Recorded with the action.'))] : [])
  predict()
}

function parameterField(parameter) {
  const { name, type, role } = parameter
  const value = currentAction.given[name] ?? parameter.default ?? ''
  const members = state.members.filter(member => !role || member.role === role).map(member => member.name)
  if (!parameter.is_required) members.unshift('')
  const input = ['member', 'store'].includes(type)
    ? el('select', { name }, members.map(one => el('option', { selected: one === value }, one)))
    : el('input', { name, value, type: type === 'number' ? 'number' : 'text', autocomplete: 'off' })
  input.addEventListener('input', predict)
  return el('label', null, formatLabel(name), input, el('small', null, withInlineCode(parameter.about)))
}

function readActionForm() {
  const values = Object.fromEntries(new FormData($('act').querySelector('form')))
  const given = ACTIONS.get(currentAction.name).parameters.map(({ name }) => [name, values[name]]).filter(([, value]) => value !== '')
  return { name: currentAction.name, arguments: Object.fromEntries(given), reason: values.reason ?? '', consent: values.consent === 'on' }
}

async function predict() {
  const number = ++latestPrediction
  const isChange = ACTIONS.get(currentAction.name).changes
  $('act-cost').hidden = !isChange
  $('act-consent').hidden = true
  $('act-consent').firstElementChild.checked = false
  $('act-do').disabled = isChange
  if (!isChange) return
  $('act-cost').textContent = 'Estimating the impact…'
  const found = await fetchJson('predict', readActionForm())
  if (number !== latestPrediction) return
  const refusal = found.error ?? found.refusal
  $('act-cost').className = `cost ${refusal || found.needs_consent ? 'bad' : ''}`
  $('act-cost').replaceChildren(...withInlineCode(refusal ? `Cannot run this action: ${refusal}` : found.cost))
  $('act-consent').hidden = Boolean(refusal) || !found.needs_consent
  $('act-do').disabled = Boolean(refusal) || found.needs_consent
}

async function runAction() {
  const request = readActionForm()
  $('act-do').disabled = true
  showActionResult('…')
  const done = await fetchJson('act', request)
  $('act-do').disabled = false
  if (done.error || done.outcome !== 'done') {
    showActionResult(done.error ?? `${done.outcome}: ${done.why}`)
    return
  }
  const text = typeof done.answer === 'string' ? done.answer : JSON.stringify(done.answer, null, 2)
  showActionResult(ACTIONS.get(request.name).changes ? `Done. ${text ?? ''}` : text)
  if (request.name !== 'undo' && ACTIONS.get(request.name).changes) {
    const undo = { name: 'undo', arguments: { number: done.number } }
    if ((await fetchJson('predict', undo)).refusal === '') {
      $('act-answer').append('\n', button('Undo', 'undo', async () => {
        const undone = await fetchJson('act', undo)
        showActionResult(undone.outcome === 'done' ? 'Undone.' : undone.error ?? undone.why)
      }))
    }
  }
}

function showActionResult(text) {
  $('act-answer').hidden = false
  $('act-answer').textContent = text
}

$('act').querySelector('form').addEventListener('submit', event => { event.preventDefault(); runAction() })
$('act-consent').addEventListener('change', event => { $('act-do').disabled = !event.target.checked })
$('act-ask').addEventListener('click', async () => {
  const request = readActionForm()
  const reply = await fetchJson('answer', { name: 'ask-consent', arguments: { action: request.name, arguments: request.arguments, reason: request.reason } })
  showActionResult(reply.error ?? `Cluster owner: ${reply.text}`)
})
$('act-close').addEventListener('click', () => $('act').close())

function drawActions() {
  const offered = [...ACTIONS.values()].filter(action => action.name !== 'undo' && (state.may_act || !action.changes))
  draw($('all-actions'), offered.length, () => offered.map(action =>
    button(`${formatLabel(action.name)}${action.changes ? '…' : ''}`, `all ${action.name}`, () => openActionDialog([action.name], {}), { title: action.about })))
}

// ---- server updates ----

let hadTrial = false

function applyUpdate(parts) {
  Object.assign(state, parts)
  hadTrial ||= Boolean(state.trial)
  $('name').textContent = state.deployment
  if (!state.head) return
  $('link').className = 'soft'
  $('link').textContent = `live, updated at ${formatTime(state.at)} UTC`
  for (const drawSection of [drawTrial, drawHeadline, drawFindings, drawMembers, drawTimeline, drawHealthChecks, drawLog, drawRegions, drawActions]) drawSection()
}

const source = new EventSource('events')
source.addEventListener('message', event => applyUpdate(JSON.parse(event.data)))
source.addEventListener('error', () => {
  $('link').className = 'lost'
  $('trial').hidden = true
  $('link').textContent = `Disconnected. Showing the last known state${state.at ? ` from ${formatTime(state.at)} UTC` : ''}. ` +
    (hadTrial ? 'When a trial ends, its cluster is removed and the grade appears in the terminal where you started it. ' : '') +
    `If ${state.program ?? 'drillyard'} web has exited, restart it and open the new URL.`
})
