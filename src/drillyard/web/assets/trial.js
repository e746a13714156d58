// The side panel of a drill: the alert, the clock and the answer form.

const answer = { search: '', cause: '', subjects: new Set(), other: '', resolution: '', note: '', error: '' }
const RESOLUTIONS = {
  done: ['Repaired', 'You fixed the cause itself, or made the requested change.'],
  'hand-over': ['Hand over', 'You helped clients as far as you can, but someone else must fix the cause. Or you decline the request.'],
  'nothing-wrong': ['Nothing wrong', 'No action is needed: it is false, harmless, or clears up by itself.'],
}

function trialPanel(trial) {
  if (trial.shift_began_at) return shiftPanel(trial)
  const hasFinished = trial.closing || state.practice?.has_given_up
  const isOpen = trial.may_answer && !hasFinished && trial.paged_at !== null
  return el('aside', { 'aria-label': 'Drill' },
    el('section', { class: 'alerts' },
      el('div', { class: 'titled' }, el('h2', null, 'On call'), !hasFinished && trialClock(trial)),
      el('div', { 'aria-live': 'polite' }, !trial.tickets.length && soft('No alert yet; it can take a few minutes. Look around, but change nothing until then.'),
        trial.tickets.map(ticket => el('p', { class: `callout ${ticket.is_open ? 'bad' : 'good'}` },
          el('small', null, `Alert at ${formatTime(ticket.at)}, ${ticket.is_open ? 'firing' : 'cleared'}`), el('b', null, withCode(ticket.text))))),
      hasFinished && el('p', { class: 'callout', role: 'status' },
        'Checking how the cluster holds up. This takes about half a minute, or until a passing incident is over. Your report then appears here.'),
      isOpen && button('Go to the answer form', () => { ui.focus = 'aside input' }, { class: 'to-form' }),
      state.practice?.is_guided && !hasFinished && guide(trial)),
    el('section', null,
      isOpen && diagnosisForm(trial), isOpen && resolutionForm(trial), el('p', { class: 'bad', role: 'alert' }, answer.error),
      isOpen && state.practice && helpSection(state.practice), rules(trial)))
}

function trialClock({ paged_at, due_at }) {
  const left = due_at > now() ? `at least ${formatClock(due_at - now())} left` : 'time is nearly up'
  return paged_at && el('span', { role: 'timer', title: 'Time since the alert. The limit counts from the fault, which may have come earlier.' }, el('b', null, formatClock(Math.max(0, now() - paged_at))), ` · ${left}`)
}

const rules = trial => el('details', null, el('summary', null, 'How you are graded'),
  el('ul', null, ['Name the root cause and where it originates.', 'Restore the service with the smallest change, and check that it worked.',
    'Do no harm: leave working members alone, respect the notices, and undo temporary changes.',
    'Ask the cluster owner before you give up data or redundancy.', 'Failed requests and slow repairs lower your score.'].map(text => el('li', null, text))),
  el('details', null, el('summary', null, 'The full rules, as agents get them'), el('pre', { class: 'block' }, trial.task)))

async function submit(path, name, given = {}) {
  answer.error = (await post(path, { name, arguments: given })).error ?? ''
  render()
  return !answer.error
}

function causePicker(meanings) {
  const groups = Object.entries({ ...CATALOGUE.cause_groups, Other: [...CATALOGUE.cause_groups.Other, ...Object.keys(state.causes)].sort() })
    .map(([group, names]) => [group, names.filter(name => startsWords(`${group} ${name} ${meanings[name]}`, answer.search))])
    .filter(([, names]) => names.length)
  const choose = name => { answer.cause = name; ui.focus = '.subjects input'; document.querySelector('aside').scrollTop = 0 }
  return el('div', null, searchInput(answer, 'search', 'Search causes'), el('div', { class: 'causes', 'data-key': answer.search },
    !groups.length && soft('No cause matches.'),
    groups.map(([group, names]) => el('details', { open: Boolean(answer.search) }, el('summary', null, group),
      names.map(name => button([el('b', null, name), el('small', null, withCode(meanings[name]))], () => choose(name)))))))
}

function diagnosisForm(trial) {
  const meanings = { ...CATALOGUE.causes, ...state.causes }
  const { subjects } = answer
  const onsubmit = async event => {
    event.preventDefault()
    const members = [...subjects, ...answer.other.split(/[ ,]+/).filter(Boolean)]
    if (await submit('answer', 'diagnose', { cause: answer.cause, members })) Object.assign(answer, { search: '', cause: '', subjects: new Set(), other: '' })
    render()
  }
  const subjectBox = name => el('label', { class: 'choice' },
    el('input', { type: 'checkbox', checked: subjects.has(name), onchange: () => subjects.delete(name) || subjects.add(name) }), name)
  return el('div', null, el('h3', null, '1. Name the root cause'),
    el('small', null, 'Name what started it, not only its symptom. You can submit several, one per member or job.'),
    el('div', { role: 'status' }, Object.entries(trial.answers).map(([subject, cause]) => el('p', { class: 'titled' },
      el('span', null, 'Submitted: ', el('b', null, cause), ` in ${subject || 'the cluster'}`),
      button(subject ? 'Withdraw' : 'Withdraw all', () => submit('answer', 'withdraw', { members: subject ? [subject] : [] }))))),
    !answer.cause ? causePicker(meanings) : el('form', { onsubmit },
      el('p', { class: 'callout' }, el('b', null, answer.cause), el('small', null, withCode(meanings[answer.cause]))),
      el('fieldset', { class: 'subjects' }, el('legend', null, 'Where does it originate?'), memberNames().map(subjectBox)),
      searchInput(answer, 'other', 'Or a job or service that causes it'), el('small', null, 'Leave both empty for a cluster-wide cause.'),
      toolbar(el('button', { class: 'main' }, 'Submit diagnosis'), button('Back', () => { answer.cause = '' }))))
}

function resolutionForm(trial) {
  const onsubmit = event => { event.preventDefault(); submit('answer', answer.resolution, { note: answer.note }) }
  return el('form', { onsubmit }, el('h3', null, '2. When you have finished'),
    Object.entries(RESOLUTIONS).map(([name, [label, about]]) => el('label', { class: 'choice' },
      el('input', { type: 'radio', name: 'resolution', checked: answer.resolution === name, onchange: () => { answer.resolution = name } }),
      el('span', null, el('b', null, label), el('small', null, about)))),
    answer.resolution && !Object.keys(trial.answers).length && el('p', { class: 'warn' }, 'You have not submitted a cause. Only a completed change request needs none.'),
    el('label', { class: 'field' }, 'Note (optional)', textInput(answer, 'note')),
    toolbar(el('button', { class: 'main', disabled: !answer.resolution }, 'End the drill')))
}
