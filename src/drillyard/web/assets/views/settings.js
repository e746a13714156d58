// Settings, with those on which the members differ at the top.

const settingsChoice = { source: 'pd' }
const SETTING_SOURCES = { pd: 'PD, in effect', tikv: 'TiKV, in effect', 'pd-files': 'PD config files', 'tikv-files': 'TiKV config files' }

function settingsView() {
  const { source } = settingsChoice
  const { pd, tikv } = SETTING_SOURCES
  const action = { pd: 'set', tikv: 'set-store-config' }[source] ?? 'edit-config'
  const valueLine = setting => ({ value, members }) => el('div', { class: 'titled' },
    el('span', null, el('code', null, value === '' ? '(empty)' : value ?? '(not set)'), members.length > 0 &&
      el('span', { class: 'soft' }, ` on ${members.length > 8 ? formatCount(members.length, 'member') : members.join(', ')}`)),
    actionButton(action, { setting, value: value ?? '', ...members.length === 1 && { member: members[0] } }, { label: 'Edit' }))
  const valueLines = (_, row) => [row.values.slice(0, 8).map(valueLine(row.name)), row.values.length > 8 && soft(`and ${row.values.length - 8} more values`)]
  return [
    viewTitle('Settings', tabs(settingsChoice, 'source', state.is_attached ? { pd, tikv } : SETTING_SOURCES, 'Source')),
    panel(SETTING_SOURCES[source], actionButton(action), shown(read('view:settings', { text: source }, 15), ({ rows, problems }) => [
      problemList(problems),
      soft(source === 'pd' ? 'All PD members share the settings that can be changed here.'
        : `The members differ in ${formatCount(rows.filter(row => row.differs).length, 'setting')}, apart from addresses and paths.`),
      table(`${source} settings`, rows, [['Setting', 'name'], ['Value', row => row.values.map(one => one.value).join(' '), valueLines]],
        { tone: row => row.differs && 'warn', searchFrom: 0 })])),
  ]
}
