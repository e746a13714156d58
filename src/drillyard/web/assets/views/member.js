// One member: its actions, key metrics, log, host, network, files and, for PD, its etcd database.

const ACTIONS_IN_PANELS = ['end-process', 'etcd-defragment', 'force-new-cluster', 'pd-recover']

function memberView(name) {
  const member = state.members.find(one => one.name === name)
  if (!member) return [viewTitle(name), soft('The cluster has no such member.')]
  const given = { member: name }
  const offered = CATALOGUE.actions.filter(action => member.can.includes(action.name) && !ACTIONS_IN_PANELS.includes(action.name))
  const buttons = isDangerous => toolbar(offered.filter(one => one.is_dangerous === isDangerous).map(one => actionButton(one.name, given)))
  const peers = [name, ...memberNames(member.role).filter(other => other !== name).slice(0, 4)]
  const openLogs = () => { logSearch.members = name }
  return [
    viewTitle([name, ' ', mark(member.state, memberTone(member))], metricTools()),
    soft([`${member.kind} ${formatLabel(member.role)} ${member.version}`, member.addresses.client, memberSummary(member)].filter(Boolean).join(' · ')),
    state.may_act && panel('Actions', null, buttons(false), buttons(true)),
    el('div', { class: 'charts low' }, KEY_CHARTS[member.role].slice(0, 3).map(one => metricChart(one, peers))),
    panel('Log, newest first', el('a', { href: '#logs', onclick: openLogs }, 'Search this log'),
      shown(read('view:logs', { members: [name] }, 3), found => logLines(found, 6))),
    member.role === 'pd' && etcdPanel(given),
    !state.is_attached && [
      panel('Host', null, shown(read('host', given), host => hostDetails(host, given))),
      panel('Network (ping)', null, shown(read('ping', given, 15), pingTable)),
      panel('Config file', actionButton('edit-config', given, { label: 'Add setting' }), shown(read('config-file', given), settings =>
        table('file settings', Object.entries(settings), [['Setting', 0], ['Value', 1, String],
          ['', ([setting, value]) => actionButton('edit-config', { ...given, setting, value: String(value) }, { label: 'Edit' })]]))),
      panel('Files', actionButton('delete-files', given), shown(read('files', given, 15), files => fileTable(files, given)))],
    member.role === 'pd' && state.may_act && panel('Last resort', [actionButton('force-new-cluster', given), actionButton('pd-recover', given)],
      soft("Only for a PD cluster that has lost the data of most or all members. Wrong use destroys the cluster's metadata.")),
  ]
}

function hostDetails(host, given) {
  const end = host.last_end
  return [
    facts([['last start', host.started_ago_s !== null && `${formatAgo(host.started_ago_s)} (${formatCount(host.starts, 'start')} in all)`],
      ['last exit', end && `${end.how}, ${end.out_of_memory ? 'out of memory' : end.requested ? 'requested' : 'not requested'}, ${formatAgo(end.ago_s)}`],
      ['memory limit', host.memory_limit_bytes && formatBytes(host.memory_limit_bytes)]]),
    table('listeners', host.listeners ?? [], [['Listening on', 'address'], ['Program', 'program'], ['PID', 'pid'],
      ['', ({ pid }) => !state.members.some(one => one.pid === pid) && actionButton('end-process', { ...given, pid })],
    ], { empty: "Nothing is listening on this member's port." }),
    table('directories', host.directories, [['Directory', 'path'], ['Configured', one => one.is_data_dir ? 'yes' : 'no'], ['Files', 'files'],
      ['Size', 'bytes', formatBytes], ['Oldest file', 'oldest_file_age_s', formatAgo], ['Changed', 'changed_ago_s', formatAgo],
      ['', one => !one.is_data_dir && actionButton('set-data-dir', { ...given, path: one.path })]], { empty: 'No data directory.' }),
    el('details', null, el('summary', null, "The member's command line"), el('pre', { class: 'block' }, host.flags.join('\n'))),
  ]
}

const pingTable = links => table('links', Object.entries(links).map(([to, link]) => ({ to, ...link })), [
  ['To', 'to', memberLink], ['Answered', link => link.answered ?? (link.reachable ? 'yes' : 'no')],
  ['Fastest', 'min_ms', formatMs], ['Median', 'median_ms', formatMs], ['Slowest', 'max_ms', formatMs]], { tone: link => !link.reachable && 'bad' })

const fileTable = (files, given) => [
  Object.keys(files.old_logs).length > 1 && toolbar(actionButton('delete-files', { ...given, pattern: 'logs/*' }, { label: 'Delete all old logs' })),
  table('old logs', Object.entries(files.old_logs), [['Old log', 0], ['Size', 1, formatBytes],
    ['', ([pattern]) => actionButton('delete-files', { ...given, pattern }, { label: 'Delete' })]], { empty: 'No old log files.' }),
  el('details', null, el('summary', null, formatCount(files.data.length, 'data file')), el('pre', { class: 'block' }, files.data.join('\n'))),
]

function etcdPanel(given) {
  const tools = [actionButton('etcd-compact'), actionButton('etcd-defragment', given), actionButton('etcd-disarm')]
  return panel('etcd database', tools, shown(read('etcd-status', given), status => [
    facts([['size', `${formatBytes(status.db_size)}, of which ${formatBytes(status.db_size_in_use)} is in use`], ['alarms', status.errors.join('; ') || 'none']]),
    table('keys', Object.entries(status.versions), [['Most written keys', 0], ['Versions', 1],
      ['', ([key]) => actionButton('etcd-delete', { key }, { label: 'Delete' })]], { pageSize: 3, searchFrom: 4 })]))
}
