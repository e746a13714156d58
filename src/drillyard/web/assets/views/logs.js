// Searchable logs, the notices from other teams, and the events that the dashboard has seen.

const logSearch = { members: '', text: '', level: 'info' }

function logsView() {
  const { members, text, level } = logSearch
  const choices = Object.fromEntries([['', 'All members'], ...memberNames().map(name => [name, name])])
  return [
    viewTitle('Logs'),
    toolbar(searchInput(logSearch, 'text', 'Search the logs'), selectInput(logSearch, 'members', choices, { 'aria-label': 'Member' }),
      tabs(logSearch, 'level', { info: 'Info', warn: 'Warnings', error: 'Errors' }, 'Lowest level')),
    panel('Newest first', button('Refresh', refreshReads),
      shown(read('view:logs', { members: members ? [members] : memberNames(), text, label: level }, Infinity), found =>
        [soft(`${found.lines.length} of ${formatCount(found.matches, 'matching line')} in the last 5,000 of each log.`), logLines(found)])),
  ]
}

const logLines = ({ lines, problems }, count) => [problemList(problems), lines.length > 0 && el('div', { class: 'log' },
  lines.slice(0, count).map(line => el('div', { class: line.level }, el('b', null, line.member), ' ',
    el('span', { class: 'soft' }, line.level ? `${formatTime(line.time)} ${line.level.toUpperCase()} ` : 'console '), line.text)))]

const noticesView = () => [viewTitle('Notices'), panel('From other teams', actionButton('post-notice'), shown(read('notices'), notices =>
  table('notices', notices, [['Posted', 'ago_s', seconds => mark(formatAgo(seconds), 'soft')], ['Notice', 'text']])))]

const eventsAndAlerts = () => [...state.events, ...state.trial?.tickets.map(one => ({ ...one, lane: 'alert', tone: 'bad' })) ?? []]
  .sort((one, other) => other.at - one.at)

const eventsView = () => [viewTitle('Events'), panel('Since the dashboard started', null, table('events', eventsAndAlerts(), [
  ['Time', 'at', formatTime],
  ['Kind', event => ({ gate: 'health check', outage: 'write outage' })[event.lane] ?? event.lane, (kind, event) => mark(kind, event.tone)],
  ['Lasted', event => event.end === undefined ? null : (event.end ?? now()) - event.at, (seconds, event) => event.end ? formatDuration(seconds) : 'ongoing'],
  ['Event', event => [event.text, event.cost].filter(Boolean).join('. '), withCode]]))]
