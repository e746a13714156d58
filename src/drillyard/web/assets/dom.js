// Builds elements, and updates the page in place so that focus, scroll positions and half-made clicks survive.
// To prevent HTML injection, create all elements with `el`, which inserts data only as text nodes and attributes.

const HANDLERS = ['onclick', 'ondblclick', 'oninput', 'onchange', 'onsubmit', 'onclose', 'onload',
  'onpointerdown', 'onpointermove', 'onpointerup', 'onpointercancel', 'onpointerleave']

function el(name, attributes, ...children) {
  const element = ['svg', 'path'].includes(name)
    ? document.createElementNS('http://www.w3.org/2000/svg', name) : document.createElement(name)
  for (const [key, value] of Object.entries(attributes ?? {})) {
    if (HANDLERS.includes(key)) element[key] = event => { value(event); render() }
    else if (value !== false && value != null) element.setAttribute(key, value === true ? '' : value)
  }
  // An omitted child leaves an empty text node, so that its siblings keep their positions for `patch`.
  element.append(...children.flat(9).map(child => child === false ? '' : child ?? ''))
  return element
}

// Make `old` equal to `fresh`. Elements with different `data-key` attributes are never merged.
function patch(old, fresh) {
  if (old.nodeName !== fresh.nodeName || old.dataset?.key !== fresh.dataset?.key) return old.replaceWith(fresh)
  if (old.nodeType === Node.TEXT_NODE) {
    if (old.data !== fresh.data) old.data = fresh.data
    return
  }
  if (old.nodeName === 'IFRAME') return
  for (const name of old.getAttributeNames()) if (!fresh.hasAttribute(name) && name !== 'open') old.removeAttribute(name)
  for (const { name, value } of fresh.attributes) if (old.getAttribute(name) !== value) old.setAttribute(name, value)
  for (const handler of HANDLERS) old[handler] = fresh[handler]
  const { value, checked } = fresh
  const children = [...fresh.childNodes]
  while (old.childNodes.length > children.length) old.lastChild.remove()
  children.forEach((child, index) => index < old.childNodes.length ? patch(old.childNodes[index], child) : old.append(child))
  if (old.matches('input, select') && old.value !== value) old.value = value
  if (old.matches('input')) old.checked = checked
}

const button = (text, onclick, more) => el('button', { type: 'button', onclick, ...more }, text)
const soft = (...content) => el('p', { class: 'soft' }, content)
const mark = (text, tone) => el('span', { class: `mark ${tone}` }, text)
const toolbar = (...content) => el('div', { class: 'tools' }, content)
const withCode = text => text.split('`').map((part, index) => index % 2 ? el('code', null, part) : part)
const memberLink = name => state.members.some(one => one.name === name)
  ? el('a', { href: `#member/${encodeURIComponent(name)}` }, name) : name

const panel = (title, tools, ...content) => el('section', { class: 'panel', 'aria-label': title, 'data-key': title },
  el('div', { class: 'titled' }, el('h2', null, title), tools), content)

// A list of [name, value] pairs, without those that have no value.
const facts = pairs => el('dl', { class: 'steps' }, pairs.filter(([, value]) => value || value === 0).map(([name, value]) =>
  [el('dt', null, name), el('dd', null, typeof value === 'string' ? withCode(value) : value)]))

// These controls show and change `model[key]`.
const textInput = (model, key, more) => el('input', {
  value: model[key] ?? '', autocomplete: 'off', oninput: event => { model[key] = event.target.value }, ...more,
})
const searchInput = (model, key, label) => textInput(model, key, { type: 'search', placeholder: label, 'aria-label': label })

function selectInput(model, key, options, more) {
  const entries = Array.isArray(options) ? options.map(one => [one, one]) : Object.entries(options)
  return el('select', { onchange: event => { model[key] = event.target.value }, ...more },
    entries.map(([value, text]) => el('option', { value, selected: value === String(model[key] ?? '') }, text)))
}

const tabs = (model, key, options, label) => el('div', { class: 'tabs', role: 'group', 'aria-label': label },
  Object.entries(options).map(([value, text]) =>
    button(text, () => { model[key] = value }, { 'aria-pressed': String(value === String(model[key])) })))
