// Any metric over time, with one line per member, and a first page of the metrics that matter most.

const MAX_CHART_MEMBERS = 8
const metricSearch = { text: '', name: '', label: '', members: '', statistic: 'value' }
const STORE_REQUEST_CHARTS = [
  { title: 'Store requests', name: 'tikv_grpc_msg_duration_seconds', part: 'rate' },
  { title: 'Store errors', name: 'tikv_grpc_msg_fail_total', part: 'rate' },
  { title: 'Store latency', name: 'tikv_grpc_msg_duration_seconds' },
]
const KEY_CHARTS = {
  tikv: [
    { title: 'Disk: Raft log append', name: 'tikv_raftstore_append_log_duration_seconds' },
    { title: 'Raft commit', name: 'tikv_raftstore_commit_log_duration_seconds' },
    { title: 'Slow score', name: 'tikv_raftstore_slow_score', unit: '1 to 100' },
    ...STORE_REQUEST_CHARTS,
    { title: 'Free space', name: 'tikv_store_size_bytes', label: 'type="available"' },
    { title: 'Block cache', name: 'tikv_engine_block_cache_size_bytes' },
    { title: 'Write throttling', name: 'tikv_scheduler_throttle_flow', unit: 'bytes/s' },
  ],
  pd: [
    { title: 'PD disk: fsync', name: 'etcd_disk_wal_fsync_duration_seconds' },
    { title: 'PD fsyncs', name: 'etcd_disk_wal_fsync_duration_seconds', part: 'rate' },
    { title: 'etcd database size', name: 'etcd_mvcc_db_total_size_in_bytes' },
  ],
}

function readMetric({ name, label = '' }, members) {
  const { zoom, spanS } = timeAxis
  return read('view:metric', { text: name, label, members, ...zoom ? { since: zoom.start } : { last_s: spanS } }, 10)
}

const metricTools = () => [tabs(metricSearch, 'statistic', { value: 'Mean', p99: 'p99' }, 'Latency statistic'), timeRange()]

// `part` is "value" for a gauge or a histogram's mean or p99, and "rate" for a counter or a histogram's count.
function metricChart(metric, members) {
  const { title, name, part = 'value', unit = '' } = metric
  const { data, error } = readMetric(metric, members)
  const isHistogram = ['histogram', 'summary'].includes(data?.kind)
  const drawn = part === 'value' && data?.kind === 'histogram' ? metricSearch.statistic : part
  const hasUnit = pattern => pattern.test(name) && !(isHistogram && part === 'rate')
  const format = hasUnit(/_bytes/) ? formatBytes : hasUnit(/(?<!micro|time)_sec(ond)?s$/) ? seconds => formatMs(1000 * seconds) : formatNumber
  const lines = data?.lines.map(line => ({ name: line.name, colour: colourOf(line.name), points: line[drawn] ?? [] })) ?? []
  if (new Set(lines.map(line => line.colour)).size < lines.length) lines.forEach(line => { line.colour = undefined })
  const empty = error ?? (data ? 'No samples in this time range. Metrics are read every 10 s.' : 'Loading…')
  const measure = { rate: 'per second', p99: 'p99' }[drawn] ?? (isHistogram ? 'mean' : unit)
  return chart(title, measure, lines, { format, empty, gapS: data?.gap_s ?? 0 })
}

// A member keeps its colour on every chart, as long as there are enough colours.
function colourOf(name) {
  const peers = memberNames(state.members.find(one => one.name === name)?.role)
  return peers.length <= SERIES_COLOURS.length ? SERIES_COLOURS[peers.indexOf(name)] : undefined
}

function chartedMembers(role) {
  const named = metricSearch.members.split(/[ ,]+/).filter(Boolean)
  return memberNames(role).filter(name => !named.length || named.includes(name)).slice(0, MAX_CHART_MEMBERS)
}

function metricsView() {
  const members = [...chartedMembers('tikv'), ...chartedMembers('pd')]
  const choose = name => () => Object.assign(metricSearch, { name, label: '', text: '' })
  return [
    viewTitle('Metrics', metricTools()),
    toolbar(searchInput(metricSearch, 'text', 'Search all metrics'), searchInput(metricSearch, 'members', 'Only these members'),
      metricSearch.name && button('Back to key metrics', choose('')),
      members.length < state.members.length && el('span', { class: 'soft' }, `${members.length} of ${state.members.length} members`)),
    metricSearch.text && panel('Matching metrics', null, shown(read('view:metric-names', { members }, 30), names =>
      table('matches', Object.entries(names).filter(pair => contains(pair.join(' '), metricSearch.text)),
        [['Metric', 0, name => button(name, choose(name), { class: 'link' })], ['Description', 1]], { pageSize: 14 }))),
    metricSearch.name ? chosenMetric(members) : el('div', { class: 'charts' }, Object.entries(KEY_CHARTS).map(([role, charts]) =>
      charts.map(one => metricChart(one, chartedMembers(role))))),
  ]
}

const chosenMetric = members => panel(metricSearch.name, null, shown(readMetric({ name: metricSearch.name }, members), ({ labels, lines }) => [
  labels.length > 0 && toolbar(el('label', null, 'Series',
    selectInput(metricSearch, 'label', Object.fromEntries([['', 'sum of all'], ...labels.map(one => [one, one])])))),
  !lines.length && soft('These members have not reported this metric.'),
  el('div', { class: 'charts tall' }, ['value', 'rate'].filter(part => lines[0]?.[part]).map(part =>
    metricChart({ ...metricSearch, title: formatLabel(part), part }, members)))]))
