// The side panel of a shift or an episode: its clock, the pages with the newest first, and the forms for answers.

function shiftPanel(trial) {
  const clock = at => formatClock(Math.max(0, at - trial.shift_began_at))
  const isOpen = trial.may_answer && !trial.closing && !state.practice?.has_given_up && trial.paged_at !== null
  const page = one => el('p', { class: `callout ${one.is_message ? '' : one.is_open ? 'bad' : 'good'}` },
    el('small', null, one.is_message ? `Message at ${clock(one.at)}` : `Alert at ${clock(one.at)}, ${one.is_open ? 'firing' : 'cleared'}`),
    withCode(one.text))
  return el('aside', { 'aria-label': 'On call' },
    el('section', { class: 'alerts' },
      el('div', { class: 'titled' }, el('h2', null, 'On call'),
        el('span', { role: 'timer' }, el('b', null, clock(now())), ` of ${clock(trial.due_at)}`)),
      el('div', { class: 'pages', 'aria-live': 'polite', tabindex: 0 },
        !trial.tickets.length && soft('Read the rules, but change nothing until the first page.'),
        [...trial.tickets].sort((one, other) => other.is_open - one.is_open || other.at - one.at).map(page))),
    el('section', null, isOpen && trial.asks_for_diagnosis && shiftDiagnosisForm(trial), isOpen && trial.ends_after_done && readyForm(trial),
      trial.closing && el('p', { class: 'callout', role: 'status' }, 'Checking whether your repair holds. This can take a few minutes. Your report then appears here.'),
      el('p', { class: 'bad', role: 'alert' }, answer.error),
      el('details', null, el('summary', null, 'The rules'), el('pre', { class: 'block' }, trial.task)),
      isOpen && state.practice && el('details', null, el('summary', null, 'Leave early'),
        soft('Events that are not over count as failed.'), button('End the trial', () => submit('practice', 'give-up')))))
}

const readyForm = trial => el('div', null, el('h3', null, 'When you have finished'),
  el('small', null, trial.asks_for_diagnosis ? 'Submit your diagnoses first, because you cannot answer afterwards.'
    : withCode(`No diagnosis is needed. To see or change a job, run \`${state.program} act --name ${state.deployment}\` with \`cron\`, \`job\` or \`edit-job\`.`)),
  toolbar(button('The repair is ready', () => submit('answer', 'done'), { class: !trial.asks_for_diagnosis && 'main' })))

function shiftDiagnosisForm(trial) {
  const onsubmit = event => {
    event.preventDefault()
    submit('answer', 'diagnose', { cause: answer.cause, members: [answer.other.trim()] })
  }
  return el('form', { onsubmit }, el('h3', null, 'Diagnose, or decline a request'),
    el('fieldset', { class: 'subjects long' }, el('legend', null, 'Cause'), Object.entries(state.causes).map(([name, title]) => el('label', { class: 'choice', title },
      el('input', { type: 'radio', name: 'cause', checked: answer.cause === name, onchange: () => { answer.cause = name } }), name))),
    el('label', { class: 'field' }, 'Member, machine or service', textInput(answer, 'other')),
    toolbar(el('button', { class: 'main', disabled: !answer.cause }, 'Submit diagnosis')),
    el('div', { role: 'status' }, Object.entries(trial.answers).map(([subject, cause]) => el('p', null, `Last answer for ${subject}: `, el('b', null, cause)))))
}
