// A table that can be sorted, and that gets pages and a search field when it is long.

const tableStates = new Map()
const compareText = new Intl.Collator('en', { numeric: true }).compare

// A column is [heading, value, format]. `value` is a row's key or a function, and is what sorting and searching use.
// `format(value, row)` builds the cell if there is a value. A column without a heading holds buttons.
function table(name, rows, columns, { empty = 'None.', tone = () => '', pageSize = 50, searchFrom = 15 } = {}) {
  if (!rows.length) return soft(empty)
  if (!tableStates.has(name)) tableStates.set(name, { page: 0, search: '', column: null, sign: 1 })
  const view = tableStates.get(name)
  const valueOf = (row, [, value]) => typeof value === 'function' ? value(row) : row[value]
  const textOf = row => columns.filter(([heading]) => heading).map(column => valueOf(row, column)).join(' ')
  const found = rows.filter(row => !view.search || contains(textOf(row), view.search))
  if (view.column !== null) found.sort((...pair) => view.sign * compareValues(...pair.map(row => valueOf(row, columns[view.column]))))
  view.page = Math.min(view.page, Math.max(0, Math.ceil(found.length / pageSize) - 1))
  const first = view.page * pageSize

  const heading = (column, index) => {
    const isSorted = view.column === index
    const firstSign = rows.some(row => typeof valueOf(row, column) === 'number') ? -1 : 1
    const sort = () => Object.assign(view, { column: index, sign: isSorted ? -view.sign : firstSign, page: 0 })
    return el('th', { 'aria-sort': isSorted && (view.sign > 0 ? 'ascending' : 'descending') }, column[0] && button(column[0], sort))
  }
  const cell = (row, column) => {
    const value = valueOf(row, column)
    const kind = !column[0] ? 'buttons' : String(value).length > 24 ? 'long' : 'short'
    return el('td', { class: kind }, value != null && column[2] ? column[2](value, row) : value)
  }
  return el('div', { 'data-key': name },
    (rows.length >= searchFrom || view.search) && toolbar(searchInput(view, 'search', `Search ${name}`),
      el('span', { class: 'soft' }, found.length ? `${first + 1}–${Math.min(first + pageSize, found.length)} of ${found.length}` : 'No match.'),
      found.length > pageSize && [
        button('Previous', () => view.page--, { disabled: !view.page }),
        button('Next', () => view.page++, { disabled: first + pageSize >= found.length })]),
    el('div', { class: 'wide' }, el('table', { 'aria-label': name },
      el('thead', null, el('tr', null, columns.map(heading))),
      el('tbody', null, found.slice(first, first + pageSize).map(row =>
        el('tr', { class: tone(row) }, columns.map(column => cell(row, column))))))))
}

const compareValues = (one, other) => typeof (one ?? other) === 'number' ? (one ?? 0) - (other ?? 0) : compareText(one ?? '', other ?? '')

// Flatten any JSON value into [path, text] pairs.
function flatten(value, path = '') {
  if (value === null || typeof value !== 'object') return [[path, String(value ?? 'none')]]
  return Object.entries(value).flatMap(([key, inner]) => flatten(inner, path ? `${path}.${key}` : key))
}
