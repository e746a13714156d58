
'use strict'
// Data becomes text nodes and attributes, never HTML: `el` is the only way to make an element.

const $ = id => document.getElementById(id)
const LISTS = JSON.parse($('lists').textContent)
const ACTIONS = new Map(LISTS.actions.map(action => [action.name, action]))
const SPANS = [30, 60, 120, 300, 600, 1800]
const LANES = { incident: 'incidents', outage: 'no writes', fault: 'faults', action: 'actions', member: 'members', gate: 'gates' }
const TONES = { running: 'good', exited: 'bad', down: 'bad' }
const state = {}
const view = { span: 300, end: null } // seconds; without an end it goes on to now

// ---- elements ----

function el(name, attributes, ...inner) {
  const made = ['svg', 'path'].includes(name)
    ? document.createElementNS('http://www.w3.org/2000/svg', name) : document.createElement(name)
  for (const [key, value] of Object.entries(attributes ?? {})) {
    if (typeof value === 'function') made.addEventListener(key, value)
    else if (value !== false && value !== undefined && value !== null) made.setAttribute(key, value === true ? '' : value)
  }
  made.append(...inner.flat(9).filter(one => one !== null && one !== undefined && one !== false))
  return made
}

// Draws a place anew if its data has changed, and keeps the focus where it was.
const drawn = new Map()
function draw(place, data, build) {
  const json = JSON.stringify(data)
  if (drawn.get(place) === json) return
  drawn.set(place, json)
  const key = place.contains(document.activeElement) ? document.activeElement.dataset.key : undefined
  place.replaceChildren(...[build()].flat(9).filter(Boolean))
  if (key) place.querySelector(`[data-key="${CSS.escape(key)}"]`)?.focus()
}

const button = (text, key, click, more) => el('button', { type: 'button', 'data-key': key, click, ...more }, text)
const words = text => text.split('`').map((part, at) => at % 2 ? el('code', null, part) : part)
const step = (name, text) => text && [el('dt', null, name), el('dd', null, words(text))]
const clock = at => new Date(at * 1000).toISOString().slice(11, 19)
const lasted = seconds => seconds < 120 ? `${Math.round(seconds)} s` : `${Math.round(seconds / 60)} min`
const titled = name => name[0].toUpperCase() + name.slice(1).replaceAll('-', ' ')

// ---- the headline ----

function drawHead() {
  const head = state.head
  const last = head.last
  $('head').className = `head ${head.tone}`
  if ($('title').textContent !== head.title) $('title').textContent = head.title
  document.title = `${head.tone === 'good' ? '' : '⚠ '}${state.deployment}: ${head.title}`
  const offers = head.offers ?? []
  draw($('summary'), [head, state.tolerates], () => [
    el('dl', { class: 'steps' },
      head.since && step('began', `${clock(head.since)} UTC`), step('cost', head.cost), step('data', head.data), step('fix', head.fix),
      step('meaning', (head.meaning ?? []).join(' ')), step('also', (head.others ?? []).join('; ')),
      state.tolerates.length > 0 && [el('dt', null, 'now'), el('dd', null, state.tolerates.map(line => el('div', null, line)))],
      last && step('last incident', `${last.text}, at ${clock(last.at)} UTC, over after ${lasted(last.end - last.at)}. ${last.cost}`)),
    offers.length > 0 && el('div', { class: 'tools' }, offers.map(({ action, member, is_main }) =>
      button(`${titled(action)} ${member}…`, `head ${action} ${member}`, () => openAct([action], { member }), { class: is_main ? 'main' : '' })))])
}

// ---- a trial ----

const minutes = seconds => `${Math.floor(seconds / 60)}:${String(Math.floor(seconds % 60)).padStart(2, '0')}`
const closing = () => $('answer').elements.closing.value

function drawTrial() {
  const trial = state.trial
  $('trial').hidden = !trial
  $('answer').hidden = !trial?.may_answer || Boolean(trial.closing)
  if (!trial) return
  drawClock()
  draw($('task'), trial.task, () => trial.task)
  draw($('tickets'), trial.tickets, () => trial.tickets.length
    ? trial.tickets.map(ticket => el('p', null, el('span', { class: `mark ${ticket.is_open ? 'bad' : 'good'}` },
      ticket.is_open ? 'open' : 'closed'), ' ', el('b', null, ticket.text), ' ', el('span', { class: 'soft num' }, `${clock(ticket.at)} UTC`)))
    : el('p', null, 'There is no ticket yet.'))
  draw($('answers'), [trial.answers, trial.closing, trial.may_answer], () => [
    Object.entries(trial.answers).map(([subject, cause]) => el('p', null, 'Named: ', el('b', null, cause), ` in ${subject || 'the cluster'} `,
      trial.may_answer && button(subject ? 'Withdraw' : 'Withdraw all', `withdraw ${subject}`,
        () => answer('withdraw', { members: subject ? [subject] : [] })))),
    trial.closing && el('p', null, 'Closing answer: ', el('b', null, trial.closing), '. The grade follows in the terminal of the trial.')])
  const names = state.members.map(member => member.name)
  draw($('subjects'), names, () => names.map(name => el('label', null, el('input', { type: 'checkbox', value: name }), ` ${name}`)))
}

function drawClock() {
  const { paged_at, due_at } = state.trial ?? {}
  const left = due_at - now()
  $('clock').textContent = paged_at
    ? `${minutes(now() - paged_at)} since the ticket, ${left > 0 ? `at least ${minutes(left)} left` : 'the time is up'}` : ''
}

async function answer(name, given) {
  const { error } = await ask('answer', { name, arguments: given })
  $('refusal').textContent = error ?? ''
  return !error
}

$('cause').append(el('option', { value: '' }, 'Choose…'), ...Object.keys(LISTS.causes).sort().map(name => el('option', null, name)))
$('answer').addEventListener('change', () => {
  $('meaning').textContent = LISTS.causes[$('cause').value] ?? ''
  $('close').disabled = !closing()
})
$('answer').addEventListener('submit', async event => {
  event.preventDefault()
  const boxes = [...$('subjects').querySelectorAll(':checked')]
  const members = [...boxes.map(box => box.value), $('job').value.trim()].filter(Boolean)
  if (!await answer('diagnose', { cause: $('cause').value, members })) return
  for (const box of boxes) box.checked = false
  $('job').value = $('cause').value = $('meaning').textContent = ''
})
$('close').addEventListener('click', () => answer(closing(), { note: $('note').value }))
setInterval(drawClock, 500)

// ---- members and gates ----

function drawMembers() {
  draw($('members'), state.members, () => ['pd', 'tikv'].map(role =>
    el('div', { class: 'cards' }, state.members.filter(one => one.role === role).map(card))))
}

function card(member) {
  const isOff = member.store_state && !['Up', 'Offline'].includes(member.store_state)
  const tone = TONES[member.state] ?? 'warn'
  return el('article', { class: `card ${tone === 'good' && isOff ? 'warn' : tone}`, 'aria-label': member.name },
    el('div', null,
      el('p', { class: 'name' }, el('b', null, member.name), el('span', { class: `mark ${tone}` }, member.state),
        member.is_leader && el('span', null, 'leads PD'),
        member.is_critical && el('span', { class: 'mark warn' }, 'must not fail now')),
      member.exit_text && el('p', null, member.exit_text),
      member.holds !== null && el('p', null, `leads ${member.leads} of its ${member.holds} regions`,
        isOff && `; PD calls it ${member.store_state}`),
      el('p', { class: 'soft' }, member.addresses.client)),
    el('div', { class: 'tools' },
      button('Log', `log ${member.name}`, () => showLog(member.name), { 'aria-label': `Log of ${member.name}` }),
      member.can.length > 0 && button('Change…', `act ${member.name}`, () => openAct(member.can, { member: member.name }),
        { 'aria-label': `Change ${member.name}` })))
}

function drawGates() {
  const marks = { holds: ['good', 'open'], violated: ['bad', 'closed'], unknown: ['warn', 'unknown'] }
  draw($('gates'), state.gates, () => state.gates.map(gate => el('p', null, el('b', null, gate.gate), ' ',
    el('span', { class: `mark ${marks[gate.status][0]}` }, marks[gate.status][1]), ' ',
    el('span', { class: 'soft' }, gate.found || gate.lacks.join('; ')))))
}

// ---- the time line ----

const now = () => Math.max(Date.now() / 1000, state.at)
const bounds = () => { const end = view.end ?? now(); return [end - view.span, end] }

function drawTime() {
  const [start, end] = bounds()
  const x = at => 1000 * Math.min(1, Math.max(0, (at - start) / view.span))
  const svg = (name, tall, ...paths) =>
    el('svg', { viewBox: '0 0 1000 100', preserveAspectRatio: 'none', role: 'img', 'aria-label': name, class: tall ? 'tall' : '' }, paths)
  const row = (name, said, plot) => [el('b', null, name), el('span', { class: 'num' }, said), plot]
  const inside = state.events.filter(event => event.at <= end && (event.end === null || (event.end ?? event.at) >= start))
  const rows = Object.entries(LANES).map(([lane, name]) => {
    const events = inside.filter(event => event.lane === lane)
    if (!events.length && !['incident', 'outage'].includes(lane)) return null
    const bars = events.map(event => [event.tone, `M${x(event.at)} 50H${Math.max(x(event.end === null ? end : event.end ?? event.at), x(event.at) + 5)}`])
    return row(name, events.length || 'none', svg(name, false, bars.map(([tone, d]) => el('path', { d, class: `bar ${tone}` }))))
  })
  const load = state.load.filter(second => second[0] >= start - 1 && second[0] <= end)
  const line = (column, most) => {
    let d = '', before = 0
    for (const second of load) {
      if (second[column] === null) continue
      d += `${second[0] - before > 2.5 ? 'M' : 'L'}${x(second[0]).toFixed(1)} ${(95 - 90 * second[column] / most).toFixed(1)}`
      before = second[0]
    }
    return d
  }
  const curves = (name, said, columns) => {
    const most = Math.max(1, ...load.flatMap(second => columns.map(([column]) => second[column] ?? 0)))
    return row(name, said(most), svg(name, true, columns.map(([column, tone]) => el('path', { d: line(column, most), class: tone }))))
  }
  const failed = load.reduce((sum, second) => sum + second[2], 0)
  $('plots').replaceChildren(...[...rows,
    load.length > 0 && [
      curves('load', most => [`to ${Math.round(most)}/s, `, el('span', { class: failed ? 'mark bad' : '' }, `${failed} failed`)], [[1, ''], [2, 'bad']]),
      curves('latency', most => `p99 to ${Math.round(most)} ms`, [[3, ''], [4, 'notice']])],
    el('div', { class: 'scale soft num' }, [start, (start + end) / 2, end].map(at => el('span', null, clock(at))))].flat(3).filter(Boolean))
  $('span').textContent = lasted(view.span)
  const listed = inside.filter(event => event.at >= start || event.end !== undefined).reverse().slice(0, 200)
  draw($('events'), listed, () => listed.length
    ? el('ol', null, listed.map(item))
    : el('p', null, `Nothing in these ${lasted(view.span)}.`,
      !state.load.length && [' For load, run ', el('code', null, `${state.program} load --rate 100 --name ${state.deployment}`), ' in a terminal.']))
}

function item(event) {
  const end = event.end === undefined ? '' : event.end === null ? ', goes on' : `, for ${(event.end - event.at).toFixed(1)} s`
  return el('li', { class: event.tone },
    button(clock(event.at), `${event.lane} ${event.at} ${event.text}`, () => focusOn(event), { 'aria-label': `Zoom to ${clock(event.at)}` }),
    el('span', { class: 'soft' }, ` ${event.lane === 'outage' ? 'no writes' : event.lane}${end}`),
    el('p', null, event.text), event.lane === 'incident' && el('p', { class: 'soft' }, event.cost))
}

function zoomTo(start, end) {
  view.span = Math.max(5, end - start)
  view.end = end >= now() ? null : end
  drawTime()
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

function move(how) {
  MOVES[how]()
  if (state.head) drawTime()
}

for (const one of document.querySelectorAll('[data-zoom]')) one.addEventListener('click', () => move(one.dataset.zoom))
$('plots').addEventListener('keydown', event => {
  if (!KEYS[event.key] || event.ctrlKey || event.metaKey || event.altKey) return
  event.preventDefault()
  move(KEYS[event.key])
})
$('plots').addEventListener('pointerdown', event => {
  const box = $('plots').querySelector('svg')?.getBoundingClientRect()
  if (!box || event.button || event.clientX < box.left) return
  const [start] = bounds()
  const at = where => start + view.span * Math.min(1, Math.max(0, (where.clientX - box.left) / box.width))
  addEventListener('pointerup', done => {
    if (Math.abs(done.clientX - event.clientX) > 8) zoomTo(...[at(event), at(done)].sort((one, other) => one - other))
  }, { once: true })
})

// ---- the log of a member ----

const log = { isChosen: false, isAsked: false, at: 0 }

function drawLog() {
  const names = state.members.map(member => member.name)
  const kept = $('whose').value
  draw($('whose'), names, () => names.map(name => el('option', null, name)))
  const wanted = log.isChosen ? kept : state.head.members?.[0] ?? (kept || names[0])
  if (names.includes(wanted)) $('whose').value = wanted
  if (!document.hidden && Date.now() - log.at > 900) readLog()
}

async function readLog() {
  if (log.isAsked) return
  const name = $('whose').value
  log.isAsked = true
  log.at = Date.now()
  try {
    const { lines, error } = await ask(`logs/${encodeURIComponent(name)}`)
    const place = $('log')
    const isAtEnd = place.scrollTop + place.clientHeight >= place.scrollHeight - 5
    draw(place, [name, lines ?? error], () => (lines ?? [['error', error]]).map(([mark, line]) => el('div', { class: mark }, line)))
    if (isAtEnd) place.scrollTop = place.scrollHeight
  } finally {
    log.isAsked = false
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
    draw($('regions'), null, () => el('p', null, 'PD does not say where the regions are.'))
    return
  }
  const many = regions.rows.length
  $('regions-summary').textContent = `${regions.is_complete ? '' : 'The first '}${many} region${many === 1 ? '' : 's'}. Filled: the store leads it. ` +
    'Outlined: it has a copy. Striped: the copy is behind or missing.'
  draw($('regions'), regions, () => regions.stores.map((name, store) => {
    const held = regions.rows.map((row, at) => [row, at]).filter(([row]) => row[2].includes(store))
    return el('section', { style: `--cell:${many > 60 ? 7 : 16}px` },
      el('h3', null, `${name}: leads ${held.filter(([row]) => row[1] === store).length} of ${held.length}`),
      el('div', { class: 'cells' }, held.map(([row, at]) =>
        el('i', { 'data-at': at, class: row[3].includes(store) ? 'lacks' : row[1] === store ? 'leads' : '' }))))
  }))
  region = Math.min(region, Math.max(0, many - 1))
  if (many) showRegion(region)
}

function showRegion(at) {
  region = at
  const { stores, rows } = state.regions
  const [id, leader, peers, lacking] = rows[at]
  const copies = peers.map(store => (stores[store] ?? 'an unknown store') + (lacking.includes(store) ? ' (behind or missing)' : ''))
  const text = `Region ${id}: led by ${stores[leader] ?? 'nobody that PD knows'}; copies on ${copies.join(', ')}`
  if ($('region').textContent !== text) $('region').textContent = text
  for (const one of $('regions').querySelectorAll('.at')) one.classList.remove('at')
  for (const one of $('regions').querySelectorAll(`[data-at="${at}"]`)) one.classList.add('at')
}

$('regions').addEventListener('pointerover', event => { if (event.target.dataset.at) showRegion(Number(event.target.dataset.at)) })
$('regions').addEventListener('keydown', event => {
  const by = { ArrowRight: 1, ArrowDown: 1, ArrowLeft: -1, ArrowUp: -1 }[event.key]
  const many = state.regions?.rows.length
  if (!by || !many) return
  event.preventDefault()
  showRegion((region + by + many) % many)
})

// ---- actions ----

async function ask(path, body) {
  const order = body && { method: 'POST', headers: { 'Content-Type': 'application/json' }, body: JSON.stringify(body) }
  try {
    return await (await fetch(path, order)).json()
  } catch {
    return { error: 'There is no answer from the program that serves this page.' }
  }
}

let asked = 0
const acting = { name: '', given: {} }

function openAct(names, given) {
  acting.given = given
  const choose = names.length > 1 && el('label', null, 'What', el('select', { name: 'action', change: event => chooseAct(event.target.value) },
    names.map(name => el('option', { value: name }, titled(name)))))
  $('act-fields').replaceChildren(...[choose, el('div', { id: 'act-parameters' })].filter(Boolean))
  chooseAct(names[0])
  $('act').showModal()
}

function chooseAct(name) {
  const action = ACTIONS.get(name)
  acting.name = name
  $('act-title').textContent = titled(name)
  $('act-about').textContent = action.about
  $('act-answer').hidden = true
  $('act-ask').hidden = !action.changes || !state.trial?.may_answer
  $('act-do').textContent = action.changes ? 'Do it' : 'Show'
  $('act-parameters').replaceChildren(...action.parameters.map(field),
    ...action.changes ? [el('label', null, 'Reason', el('input', { name: 'reason', autocomplete: 'off' }), el('small', null, 'it is recorded'))] : [])
  predict()
}

function field(parameter) {
  const { name, type, role } = parameter
  const value = acting.given[name] ?? parameter.default ?? ''
  const members = state.members.filter(member => !role || member.role === role).map(member => member.name)
  if (!parameter.is_required) members.unshift('')
  const input = ['member', 'store'].includes(type)
    ? el('select', { name }, members.map(one => el('option', { selected: one === value }, one)))
    : el('input', { name, value, type: type === 'number' ? 'number' : 'text', autocomplete: 'off' })
  input.addEventListener('input', predict)
  return el('label', null, titled(name), input, el('small', null, parameter.about))
}

function wanted() {
  const values = Object.fromEntries(new FormData($('act').querySelector('form')))
  const given = ACTIONS.get(acting.name).parameters.map(({ name }) => [name, values[name]]).filter(([, value]) => value !== '')
  return { name: acting.name, arguments: Object.fromEntries(given), reason: values.reason ?? '', consent: values.consent === 'on' }
}

async function predict() {
  const number = ++asked
  const isChange = ACTIONS.get(acting.name).changes
  $('act-cost').hidden = !isChange
  $('act-consent').hidden = true
  $('act-consent').firstElementChild.checked = false
  $('act-do').disabled = isChange
  if (!isChange) return
  $('act-cost').textContent = 'Working out what it would cost…'
  const found = await ask('predict', wanted())
  if (number !== asked) return
  const refusal = found.error ?? found.refusal
  $('act-cost').className = `cost ${refusal || found.needs_consent ? 'bad' : ''}`
  $('act-cost').textContent = refusal ? `Not possible now: ${refusal}` : found.cost
  $('act-consent').hidden = Boolean(refusal) || !found.needs_consent
  $('act-do').disabled = Boolean(refusal) || found.needs_consent
}

async function act() {
  const order = wanted()
  $('act-do').disabled = true
  showAnswer('…')
  const done = await ask('act', order)
  $('act-do').disabled = false
  if (done.error || done.outcome !== 'done') {
    showAnswer(done.error ?? `${done.outcome}: ${done.why}`)
    return
  }
  const text = typeof done.answer === 'string' ? done.answer : JSON.stringify(done.answer, null, 2)
  showAnswer(ACTIONS.get(order.name).changes ? `Done. ${text ?? ''}` : text)
  if (order.name !== 'undo' && ACTIONS.get(order.name).changes) {
    const undo = { name: 'undo', arguments: { number: done.number } }
    if ((await ask('predict', undo)).refusal === '') {
      $('act-answer').append('\n', button('Undo it', 'undo', async () => {
        const undone = await ask('act', undo)
        showAnswer(undone.outcome === 'done' ? 'Undone.' : undone.error ?? undone.why)
      }))
    }
  }
}

function showAnswer(text) {
  $('act-answer').hidden = false
  $('act-answer').textContent = text
}

$('act').querySelector('form').addEventListener('submit', event => { event.preventDefault(); act() })
$('act-consent').addEventListener('change', event => { $('act-do').disabled = !event.target.checked })
$('act-ask').addEventListener('click', async () => {
  const order = wanted()
  const reply = await ask('answer', { name: 'ask-consent', arguments: { action: order.name, arguments: order.arguments, reason: order.reason } })
  showAnswer(reply.error ?? `The owner: ${reply.text}`)
})
$('act-close').addEventListener('click', () => $('act').close())

function drawActions() {
  const offered = [...ACTIONS.values()].filter(action => action.name !== 'undo' && (state.may_act || !action.changes))
  draw($('all-actions'), offered.length, () => offered.map(action =>
    button(`${titled(action.name)}${action.changes ? '…' : ''}`, `all ${action.name}`, () => openAct([action.name], {}), { title: action.about })))
}

// ---- news ----

let hadTrial = false

function receive(parts) {
  Object.assign(state, parts)
  hadTrial ||= Boolean(state.trial)
  $('name').textContent = state.deployment
  if (!state.head) return
  $('link').className = 'soft'
  $('link').textContent = `live, seen at ${clock(state.at)} UTC`
  for (const one of [drawTrial, drawHead, drawMembers, drawTime, drawGates, drawLog, drawRegions, drawActions]) one()
}

const source = new EventSource('events')
source.addEventListener('message', event => receive(JSON.parse(event.data)))
source.addEventListener('error', () => {
  $('link').className = 'lost'
  $('trial').hidden = true
  $('link').textContent = `No connection: this is how it was${state.at ? ` at ${clock(state.at)} UTC` : ''}. ` +
    (hadTrial ? 'The cluster of a trial is removed at its end, and the grade is in its terminal. ' : '') +
    `If ${state.program ?? 'drillyard'} web has ended, start it again and open its new address.`
})
