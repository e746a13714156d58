// PD: its members, scheduling, garbage collection and placement rules.

const pdQuery = { typed: '', path: '' }
const readPd = path => read('view:pd', { path })

const pdView = () => [
  viewTitle('PD'),
  panel('PD members', null, shown(read('pd-members'), pdMembers)),
  panel('Schedulers', actionButton('add-scheduler'), shown(read('schedulers'), schedulers => table('schedulers', schedulers, [
    ['Scheduler', 'name'], ['Stores', one => one.members.join(', ')], ['State', one => one.is_paused ? 'paused' : 'active'], ['', removeButtons]]))),
  panel('Scheduling operators in progress', null, shown(readPd('/operators'), operators => table('operators', (operators ?? []).map(parseOperator),
    [['Operator', 'kind'], ['Region', 'region'], ['Change', 'change']], { empty: 'None. PD is not moving anything.', pageSize: 14 }))),
  panel('Garbage collection', actionButton('run-gc'), shown(readPd('/gc/safepoint'), safePoints)),
  panel('Store limits, in replicas per minute', actionButton('set-store-limit'), shown(readPd('/stores/limit'), limits =>
    table('limits', Object.entries(limits).map(([id, limit]) => ({ member: storeName(id), ...limit })),
      [['Store', 'member', memberLink], ['Add', 'add-peer'], ['Remove', 'remove-peer']], { pageSize: 14 }))),
  panel('Placement rules', null, shown(readPd('/config/rules'), rules => table('rules', rules ?? [], [
    ['Rule', rule => `${rule.group_id}/${rule.id}`], ['Role', 'role'], ['Replicas', 'count'], ['Location labels', rule => rule.location_labels?.join(', ') ?? 'none'],
    ['Isolation level', 'isolation_level'], ['Constraints', rule => rule.label_constraints?.map(one => `${one.key} ${one.op} ${one.values ?? ''}`).join('; ')]]))),
  panel("Anything else in PD's API", actionButton('pd-send'),
    el('form', { class: 'tools', onsubmit: event => { event.preventDefault(); pdQuery.path = pdQuery.typed; refreshReads() } },
      searchInput(pdQuery, 'typed', 'Path, such as /members'), el('button', null, 'Read')),
    pdQuery.path && shown(read('pd-get', { path: pdQuery.path }, Infinity), found => table('fields', flatten(found), [['Field', 0], ['Value', 1]]))),
]

const pdMembers = ({ leader, leads_for_s, timestamps_ahead_s, members }) => [
  facts([['leader', leader ? leader + (leads_for_s === null ? '' : `, elected ${formatAgo(leads_for_s)}`) : 'none'],
    ['timestamps', timestamps_ahead_s !== null && `${formatDuration(timestamps_ahead_s)} ahead of the clock`]]),
  table('PD members', members, [['Member', 'name', memberLink], ['State', 'state'],
    ['Healthy', one => one.healthy ? 'yes' : 'no', (text, one) => mark(text, one.healthy ? 'good' : 'bad')], ['Follows', 'names_leader'], ['Error', 'error'],
    ['', ({ name }) => name !== leader && actionButton('transfer-pd-leader', { member: name }, { label: `Make ${name} leader` })]]),
]

function removeButtons({ name, members }) {
  if (!members.length || !name.endsWith('-leader-scheduler')) return actionButton('remove-scheduler', { scheduler: name }, { label: 'Remove' })
  return state.members.filter(one => members.includes(one.name)).map(one =>
    actionButton('remove-scheduler', { scheduler: `${name}-${one.store_id}` }, { label: `Remove for ${one.name}` }))
}

// PD describes an operator as "balance-leader {transfer leader: store 1 to 2} (kind:leader, region:8(1, 5), …".
function parseOperator(text) {
  const [, kind, change, region] = /^"?(\S+) \{(.*?)\} .*?region:(\d+)/.exec(text) ?? []
  return kind ? { kind, change, region: Number(region) } : { change: String(text) }
}

const safePoints = found => [
  facts([['GC safe point', formatTimestamp(found.gc_safe_point)]]),
  table('service safe points', found.service_gc_safe_points ?? [], [
    ['Service', 'service_id'], ['Keeps versions from', 'safe_point', formatTimestamp],
    ['Expires', 'expired_at', at => at > 1e12 ? 'never' : `in ${formatDuration(at - now())}`],
    ['', ({ service_id }) => actionButton('pd-send', { method: 'DELETE', path: `/gc/safepoint/${encodeURIComponent(service_id)}` }, {
      label: 'Delete safe point', about: `Let GC remove the old versions that ${service_id} has reserved.`, parameters: [] })],
  ], { empty: 'No service holds a safe point.' }),
]
