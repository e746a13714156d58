// Buttons that change the cluster, and the dialog that shows a change's predicted cost before it is confirmed.

const HOST_ACTIONS = ['start', 'stop', 'restart', 'kill', 'pause', 'resume', 'replace', 'rolling-restart', 'scale', 'add-stores', 'forget',
  'grow-disk', 'force-new-cluster']
const RETRY_PREDICTION_MS = 5000
let dialog = null // the open dialog: its action, form values, prediction and result

// `given` fills in the form. `custom` can replace the action's label, about, parameters and is_dangerous, and then
// needs `toArguments` to turn its own form values into the action's arguments.
function actionButton(name, given = {}, custom = {}) {
  const action = { ...CATALOGUE.actions.find(one => one.name === name), label: formatLabel(name), ...custom }
  return state.may_act && !(state.is_attached && HOST_ACTIONS.includes(name)) && button(`${action.label}…`, () => openDialog(action, given), { class: action.is_dangerous && 'danger' })
}

function openDialog(action, given) {
  const defaults = action.parameters.map(one => [one.name, one.default ?? ''])
  ui.focus = 'dialog [name=value]'
  dialog = { action, values: { ...Object.fromEntries(defaults), ...given }, reason: '' }
}

function requestOf({ action, values, reason, isAccepted }) {
  const given = Object.fromEntries(Object.entries(values).filter(([, value]) => value !== '' && value !== null))
  return { name: action.name, arguments: action.toArguments?.(given) ?? given, reason, consent: Boolean(isAccepted) }
}

// A prediction, and the user's acceptance of it, hold only for the values that it was made for.
function predictIfChanged(open) {
  const values = JSON.stringify(open.values)
  if (open.predictedFor === values) return
  Object.assign(open, { predictedFor: values, prediction: null, isAccepted: false, owner: null })
  const missing = open.action.parameters.find(one => one.is_required && open.values[one.name] === '')
  if (missing) open.prediction = { missing: `Fill in “${formatLabel(missing.name)}” to see the predicted cost.` }
  else setTimeout(async () => {
    const found = open.predictedFor === values && await post('predict', requestOf(open))
    if (open.predictedFor === values) open.prediction = found
    if (found.refusal && isLive()) setTimeout(() => { if (open.prediction === found) open.predictedFor = null }, RETRY_PREDICTION_MS)
    render()
  }, TYPING_PAUSE_MS)
}

async function runAction(open) {
  Object.assign(open, { isRunning: true, result: null })
  const latest = await post('predict', requestOf(open))
  if (latest.needs_consent && latest.cost !== open.prediction.cost) {
    Object.assign(open, { prediction: latest, isAccepted: false, result: { error: 'Nothing was done, because the predicted cost has changed.' } })
  } else open.result = await post('act', requestOf(open))
  open.isRunning = false
  if (dialog !== open) ui.notice = `${open.action.label} ${open.result.outcome ?? 'failed'}. ${open.result.error ?? open.result.why}`
  refreshReads()
  render()
  const undo = { name: 'undo', arguments: { number: open.result.number } }
  if (open.result.outcome === 'done' && open.action.name !== 'undo' && (await post('predict', undo)).refusal === '') open.undo = undo
  render()
}

async function askOwner(open) {
  const { name, arguments: given, reason } = requestOf(open)
  open.owner = await post('answer', { name: 'ask-consent', arguments: { action: name, arguments: given, reason } })
  render()
}

function parameterField(values, { name, type, role, about }) {
  const input = ['member', 'store'].includes(type)
    ? selectInput(values, name, ['', ...memberNames(role)], { name }) : textInput(values, name, { name })
  return el('label', { class: 'field' }, formatLabel(name), input, el('small', null, withCode(about)))
}

function predictionBox({ prediction, action }) {
  const refusal = prediction?.error ?? prediction?.refusal
  const text = refusal ? `This cannot run: ${refusal}` : prediction?.missing ?? prediction?.cost ?? 'Estimating…'
  return el('p', { class: `callout ${refusal || prediction?.needs_consent ? 'bad' : action.is_dangerous ? 'warn' : ''}`, 'aria-live': 'polite' },
    el('b', null, 'Predicted cost: '), withCode(text))
}

function resultBox({ result }) {
  if (result.outcome !== 'done') return el('p', { class: 'callout bad' }, withCode(result.error ?? `${result.outcome}: ${result.why}`))
  return el('div', { class: 'callout good' }, el('b', null, 'Done.'), facts(flatten(result.answer ?? '').slice(0, 20).map(([name, text]) => [formatLabel(name.replace(/^\d+\./, '')), text])))
}

function actionDialog(open) {
  predictIfChanged(open)
  const { action, prediction, owner } = open
  const isDone = open.result?.outcome === 'done'
  const isPossible = prediction?.refusal === '' && !open.isRunning && !isDone
  const isRisky = action.is_dangerous || prediction?.needs_consent
  const onsubmit = event => { event.preventDefault(); runAction(open) }
  return el('dialog', { class: isRisky && 'danger', 'aria-label': action.label, onclose: () => { dialog = null } }, el('form', { onsubmit },
    el('h2', null, action.label), el('p', null, withCode(action.about)),
    el('fieldset', { disabled: open.isRunning || isDone }, action.parameters.filter(one => state.is_attached || one.name !== 'take_over').map(one => parameterField(open.values, one)),
      el('label', { class: 'field' }, 'Reason (optional)', textInput(open, 'reason', { name: 'reason' }))),
    !isDone && predictionBox(open),
    isPossible && isRisky && state.trial?.may_answer && toolbar(button('Ask the cluster owner', () => askOwner(open)),
      el('span', { class: owner?.is_given ? 'good' : 'soft', role: 'status' },
        owner ? owner.error ?? `Owner: “${owner.text}”` : 'Needed only if this gives up data or redundancy for good.')),
    isPossible && prediction.needs_consent && el('label', { class: 'choice' },
      el('input', { type: 'checkbox', checked: open.isAccepted, onchange: event => { open.isAccepted = event.target.checked } }), 'I accept this risk'),
    el('div', { role: 'status' }, open.isRunning && soft('Running. You can close this dialog meanwhile.'), open.result && resultBox(open)),
    toolbar(
      !isDone && el('button', { class: `main ${isRisky ? 'danger' : ''}`, disabled: !isPossible || (prediction.needs_consent && !open.isAccepted) }, 'Confirm'),
      button(open.result || open.isRunning ? 'Close' : 'Cancel', event => event.target.closest('dialog').close()),
      open.undo && actionButton('undo', open.undo.arguments, { about: `Revert “${action.label}”.`, parameters: [] }))))
}
