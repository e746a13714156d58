// The stores and regions as PD reports them.

const regionPages = { starts: [''], key: '' }

function storesView() {
  const found = read('view:stores', {}, 3)
  return [
    viewTitle('Stores', actionButton('add-stores', { tikv: memberNames('tikv').length + 1 }), actionButton('scale')),
    panel('State and space', null, shown(found, storeTable), soft("A store measures its disk once a minute. Click its name for its log, host, network and further actions.")),
    panel('Balance', null, shown(found, balanceTable)),
    state.may_act && panel('Last resort', actionButton('remove-failed-stores'),
      soft('Unsafe recovery brings back regions whose majority of replicas is gone for good. It can lose acknowledged writes.')),
  ]
}

const memberOfStore = store => state.members.find(one => one.addresses.client === store.address)?.name ?? store.address
const byMember = stores => [...stores].sort((one, other) => compareText(memberOfStore(one), memberOfStore(other)))

const storeTable = stores => table('stores', byMember(stores), [
  ['Store', memberOfStore, memberLink], ['ID', 'id'], ['State', 'state_name', text => mark(text, text === 'Up' ? 'good' : 'warn')],
  ['Heartbeat', store => store.last_heartbeat ? now() - store.last_heartbeat : null, formatAgo], ['Slow score', 'slow_score'],
  ['Free', store => store.capacity ? store.available / store.capacity : null,
    (share, store) => el('span', { class: share < 0.3 && 'mark warn' }, `${Math.round(100 * share)} % of ${formatBytes(store.capacity)}`)],
  ['Data', 'used_size', formatBytes], ['Labels', store => store.labels?.map(({ key, value }) => `${key}=${value}`).join(' ')],
  ['', store => store.state_name !== 'Tombstone' && ['set-label', 'compact'].map(name => actionButton(name, { member: memberOfStore(store) }))],
], { empty: 'PD lists no stores.', pageSize: 15 })

const balanceTable = stores => table('balance', byMember(stores).filter(store => store.state_name !== 'Tombstone'), [
  ['Store', memberOfStore, memberLink], ['Leaders', 'leader_count'], ['Leader weight', 'leader_weight'], ['Regions', 'region_count'],
  ['Region weight', 'region_weight'], ['Region size', 'region_size', mib => formatBytes(mib * 2 ** 20)], ['Region score', 'region_score', formatNumber],
  ['', store => [weightButton(store), actionButton('evict-leaders', { member: memberOfStore(store) })]]], { pageSize: 15 })

const weightButton = store => actionButton('pd-send', { leader: store.leader_weight, region: store.region_weight }, {
  label: 'Set weights',
  about: `PD gives ${memberOfStore(store)} leaders and regions in proportion to these weights.`,
  is_dangerous: false,
  parameters: ['leader', 'region'].map(name => ({ name, about: 'the default is 1', is_required: true })),
  toArguments: ({ leader, region }) =>
    ({ method: 'POST', path: `/store/${store.id}/weight`, body: JSON.stringify({ leader: Number(leader), region: Number(region) }) }),
})

function regionsView() {
  const { starts } = regionPages
  const found = read('view:regions', { text: starts.at(-1) })
  const next = found.data?.next
  const goToKey = event => { event.preventDefault(); starts.push(regionPages.key.trim()) }
  const paging = (state.is_large || starts.length > 1) && el('form', { class: 'tools', onsubmit: goToKey },
    searchInput(regionPages, 'key', 'Key in hexadecimal'), el('button', null, 'Go to key'),
    button('Previous page', () => starts.pop(), { disabled: starts.length === 1 }), button('Next page', () => starts.push(next), { disabled: !next }))
  return [viewTitle('Regions'), panel('Key ranges and their replicas', paging,
    state.is_large && soft('To spare PD, regions are read one page at a time in key order. Sorting and searching apply to this page.'),
    shown(found, ({ regions }) => regionTable(regions)))]
}

function describeReplica(region, peer) {
  const isDown = region.down_peers?.some(one => one.peer.id === peer.id)
    || ['Disconnected', 'Down'].includes(state.members.find(one => one.store_id === peer.store_id)?.store_state)
  const note = isDown ? 'down' : region.pending_peers?.some(one => one.id === peer.id) ? 'behind' : peer.role_name === 'Learner' && 'learner'
  return storeName(peer.store_id) + (note ? ` (${note})` : '')
}

const replicasOf = region => (region.peers ?? []).map(peer => describeReplica(region, peer)).sort().join(', ')

const regionTable = regions => table('regions', regions, [
  ['ID', 'id'], ['Start key', region => formatKey(region.start_key), key => el('code', { class: 'key', title: key }, key || '(first)')],
  ['Leader', region => region.leader?.store_id ? storeName(region.leader.store_id) : 'unknown', memberLink], ['Replicas', replicasOf],
  ['Size', 'approximate_size', mib => formatBytes(mib * 2 ** 20)], ['Keys', 'approximate_keys', formatNumber],
  ['Written', 'written_bytes', formatBytes], ['Read', 'read_bytes', formatBytes],
  ['', ({ id }) => [actionButton('move-leader', { region: id }), actionButton('split-region', { region: id }, { label: 'Split' })]],
], { tone: region => /\((down|behind)/.test(replicasOf(region)) && 'warn' })
