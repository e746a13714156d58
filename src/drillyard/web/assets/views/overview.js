// The first view: what clients experience, what is wrong, and the members.

const MAX_MEMBER_CARDS = 12
const MAX_SYMPTOMS = 4
const MAX_CLOCK_LEAD_S = 30
const CHECK_MARKS = { holds: ['passed', 'good'], violated: ['failed', 'bad'], unknown: ['unknown', 'warn'] }

const overviewView = () => [
  viewTitle('Overview', hasWorkload() ? timeRange() : metricTools()), headline(state.head), clientCharts(),
  panel('Members', actionButton('rolling-restart', {}, { label: 'Restart all in turn' }), memberList(), isLive() && clockWarning(), state.tolerates.map(line => soft(withCode(line.replace(/^tolerates/, 'The cluster tolerates'))))),
  !state.trial && findingsPanel(),
  panel('Health checks', null, table('health checks', state.gates, [
    ['Check', 'gate'], ['Result', 'status', status => mark(...CHECK_MARKS[status])],
    ['Details', check => check.found || check.lacks.join('; '), withCode]]), soft('Some faults affect clients without failing any check.')),
]

function headline(head) {
  const last = head.last
  return el('section', { class: `head ${head.tone}`, 'aria-label': 'Health' }, el('h2', { 'aria-live': 'polite' }, withCode(head.title)),
    facts([['impact', head.cost], ['data', head.data], ['fix', head.fix], ['runbook', !state.trial && head.cause && runbookLink(head.cause)],
      ['also', head.others?.slice(0, 3).join('; ')],
      ['background', !state.trial && head.meaning?.join(' ')],
      ['last incident', last && lastIncident(last)]]),
    head.offers?.length > 0 && toolbar(head.offers.slice(0, 6).map(({ action, member }) =>
      actionButton(action, { member }, { label: `${formatLabel(action)} ${member}` }))))
}

// Each symptom has its own duration. Of too many, the longest are shown.
function lastIncident({ at, end, cost, symptoms }) {
  const longest = [...symptoms].sort((one, other) => (other.end - other.at) - (one.end - one.at)).slice(0, MAX_SYMPTOMS)
  const line = one => el('li', null, `${formatTime(one.at)}, for ${formatDuration(one.end - one.at)}: `, withCode(one.text))
  return [`From ${formatTime(at)} to ${formatTime(end)} (${formatDuration(end - at)}). ${cost}`,
    el('ul', { class: 'plain' }, symptoms.filter(one => longest.includes(one)).map(line),
      symptoms.length > MAX_SYMPTOMS && el('li', null, el('a', { href: '#events' }, `and ${symptoms.length - MAX_SYMPTOMS} more`)))]
}

const hasWorkload = () => state.trial || state.load.some(([at]) => at > visibleRange().start)

// Without a workload of Drillyard's own, the stores' metrics show what the real clients experience.
function clientCharts() {
  const line = (name, column, colour) => ({ name, colour: `var(--${colour})`, points: state.load.map(row => [row[0], row[column]]) })
  const stores = memberNames('tikv').slice(0, MAX_CHART_MEMBERS)
  if (!hasWorkload()) {
    return el('div', null, el('div', { class: 'charts' }, STORE_REQUEST_CHARTS.map(one => metricChart(one, stores))),
      soft(`Measured by ${stores.length} of ${formatCount(memberNames('tikv').length, 'store')}, including the health checks' own requests.`))
  }
  return el('div', { class: 'charts' },
    chart('Client throughput', 'requests/s', [line('succeeded', 1, 'link')], { gapS: 8 }),
    chart('Client errors', 'requests/s', [line('failed', 2, 'bad')], { gapS: 8 }),
    chart('Client latency', '', [line('p50', 3, 'link'), line('p99', 4, 'good')], { gapS: 8, format: formatMs }))
}

function clockWarning() {
  const aheadS = read('pd-members', {}, 10).data?.timestamps_ahead_s
  return aheadS > MAX_CLOCK_LEAD_S && el('p', { class: 'callout warn' }, `PD's timestamps are ${formatDuration(aheadS)} ahead of the clock.`)
}

function memberTone({ state: process, store_state }) {
  if (['exited', 'down'].includes(process)) return 'bad'
  return process === 'running' && ['', 'Up'].includes(store_state) ? 'good' : 'warn'
}

const memberSummary = member => [
  member.is_leader && 'PD leader', member.store_state !== 'Up' && member.store_state,
  member.holds !== null && `${formatCount(member.holds, 'region')}, ${formatCount(member.leads, 'leader')}`,
  member.is_critical && 'needed for quorum'].filter(Boolean).join(' · ')

function memberList() {
  if (state.members.length > MAX_MEMBER_CARDS) {
    const unhealthyFirst = [...state.members].sort((one, other) => (memberTone(one) === 'good') - (memberTone(other) === 'good'))
    return table('members', unhealthyFirst, [['Member', 'name', memberLink], ['State', 'state', (text, one) => mark(text, memberTone(one))],
      ['Address', one => one.addresses.client], ['Details', memberSummary]], { pageSize: 10, searchFrom: 0 })
  }
  return el('div', { class: 'cards' }, state.members.map(member =>
    el('a', { class: `card ${memberTone(member)}`, href: `#member/${encodeURIComponent(member.name)}` },
      el('b', null, member.name), ' ', mark(member.state, memberTone(member)), el('small', null, memberSummary(member) || member.addresses.client))))
}

const runbookLink = cause => el('a', { href: CATALOGUE.runbook_links[cause] ?? 'runbook/', target: '_blank' }, 'Procedures for ', el('code', null, cause))

function findingsPanel() {
  const none = state.is_surveyed ? 'None.' : 'Being collected…'
  return panel('Findings', null, !state.findings.length && soft(none), state.findings.map(finding =>
    el('article', { class: `finding ${finding.severity}` },
      el('p', null, mark(finding.severity, finding.severity === 'critical' ? 'bad' : 'warn'), ' ', el('b', null, finding.cause), ': ', withCode(finding.measured)),
      facts([...finding.details, ['runbook', runbookLink(finding.cause)]]))))
}
