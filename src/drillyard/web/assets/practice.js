// What `drillyard practice` adds: the guide, hints, and the choice of the next drill. Also a finished trial's report.

const practiceChoice = { difficulty: '', isGivingUp: false }
// Hints name the tools of an agent. These are the places where a person finds the same.
const PLACES = Object.entries({
  Overview: /^members$/, Clients: /^(clients|locks)\b/, Stores: /^stores$|stores\?/, Regions: /^regions$|\/regions/, Notices: /^notices$/,
  PD: /^(pd-get|pd-members|schedulers)\b/, Metrics: /^(metric|tikv_|etcd_)/, Settings: /^(store-)?config$/,
  "the member's page": /^(host|ping|files|config-file|etcd-status)$/,
})

function guide(trial) {
  const down = state.members.find(one => one.state === 'exited')
  const store = down?.name ?? state.events.find(event => event.lane === 'incident' && event.member)?.member ?? 'that store'
  const steps = [
    [!trial.tickets.length, 'TiKV keeps three copies of all data on its stores, and PD coordinates them. In a moment, something will break.'],
    [down && location.hash !== `#member/${store}`, `A store is down, but the other two still serve clients. Click ${store} under Members to see why.`],
    [down, 'Its log shows no error, and Host shows that it was killed by a signal. Its data is intact, so click “Start…” and confirm.'],
    [!Object.keys(trial.answers).length, `Now name the cause. Search for “killed” in the form, choose it, tick ${store} and submit.`],
    [trial.tickets.some(one => one.is_open), 'Wait until the alert has cleared. Always check that a repair worked.'],
    [true, 'The service is back. Choose “Repaired” and end the drill to get your grade.'],
  ]
  const index = steps.findIndex(([isDue]) => isDue)
  return el('p', { class: 'callout', role: 'status' }, el('small', null, `Guided drill, step ${index + 1} of ${steps.length}`), steps[index][1])
}

const withPlaces = hint => withCode(hint.replace(/`([^`]+)`/g, (quoted, tool) => {
  const [place] = PLACES.find(([, pattern]) => pattern.test(tool)) ?? []
  return place ? `${quoted} (see ${place})` : quoted
}))

const helpSection = ({ hints, hints_left }) => el('div', null,
  el('div', { role: 'status' }, hints.map((hint, index) => el('p', { class: 'callout' }, el('small', null, `Hint ${index + 1}`), withPlaces(hint)))),
  toolbar(hints_left > 0 && button(hints_left > 1 ? 'Show a hint' : 'Show the answer', () => submit('practice', 'hint')),
    practiceChoice.isGivingUp ? button('Really give up', () => submit('practice', 'give-up'), { class: 'danger' })
      : button('Give up…', () => { practiceChoice.isGivingUp = true })),
  el('small', null, 'Your report notes each hint that you use.'))

function resultPage({ report, error, tape }) {
  const { practice } = state
  const waiting = ui.isConnected ? 'Grading…' : 'The grade is in the terminal that ran the drill.'
  return el('main', { class: 'result' },
    viewTitle(practice?.is_guided ? 'The guided drill is over' : 'The drill is over', practice?.drills && [
      button('Try again', () => submit('practice', 'again')), button('Next drill', () => submit('practice', 'next'), { class: 'main' })]),
    el('p', { class: 'bad', role: 'alert' }, error ?? answer.error), practice?.drills && drillChooser(practice),
    report ? reportFrame(report) : !error && soft(waiting), tape && soft('Tape: ', el('code', null, tape)))
}

// The report is a complete document. Its frame runs no script, and grows with its content.
function reportFrame(report) {
  const onload = ({ target: frame }) => {
    const { body } = frame.contentDocument
    body.style.padding = '1px 0'
    body.querySelector('.appbar').hidden = true
    // In this kind of frame, a link to a fragment would load the dashboard's own address.
    for (const link of body.querySelectorAll('a[href^="#"]')) link.href = `about:srcdoc${link.hash}`
    new ResizeObserver(() => { frame.style.height = `${body.offsetHeight + 2}px` }).observe(body)
  }
  return el('iframe', { title: 'Your report', sandbox: 'allow-same-origin', srcdoc: report, onload })
}

function drillChooser({ groups, drills }) {
  const { difficulty } = practiceChoice
  const start = choice => () => submit('practice', 'start', choice)
  const drillButton = ({ name, score, hints }) => button(score === undefined ? name : `✓ ${name} ${score.toFixed(2)}${hints ? ' with help' : ''}`,
    start({ drill: name }), { class: `link ${score === undefined ? '' : 'good'}` })
  const rows = Object.entries(groups).map(([group, title]) =>
    ({ group, title, own: drills.filter(one => one.group === group && ['', one.difficulty].includes(difficulty)) }))
  return el('details', { class: 'panel' },
    el('summary', null, `Choose a drill (${drills.filter(one => 'score' in one).length} of ${drills.length} passed)`),
    toolbar(tabs(practiceChoice, 'difficulty', { '': 'Any', easy: 'Easy', medium: 'Medium', hard: 'Hard' }, 'Difficulty'),
      button('Random drill', start({ difficulty }))),
    table('groups', rows.filter(row => row.own.length), [['Group', 'title'],
      ['Drills (the name gives the cause away)', row => row.own.length, (_, row) => toolbar(row.own.map(drillButton))],
      ['', ({ group }) => button('Random drill', start({ group, difficulty }))]]))
}
