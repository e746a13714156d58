// The applications' side: their jobs, calls and errors, and the transactions that hold locks.

function clientsView() {
  const found = read('clients', {}, 3)
  const perJob = (jobs, rowsOf) => jobs.flatMap(job => (rowsOf(job) ?? []).map(row => ({ job: job.name, ...row })))
  return [
    viewTitle('Clients'),
    panel('Jobs, last 30 s', null, shown(found, ({ jobs }) => jobTable(jobs))),
    panel('Calls by member, last 30 s', null, shown(found, ({ jobs }) => table('calls', perJob(jobs, callsOf), [
      ['Job', 'job'], ['Member', 'member', memberLink], ['Call', 'kind'], ['Succeeded', 'succeeded'], ['Failed', 'failed'],
      ['Mean', 'mean_ms', formatMs], ['Slowest', 'max_ms', formatMs], ['Latest error', 'latest_error']], { tone: row => row.failed > 0 && 'warn' }))),
    panel('Transactions that hold locks', null, state.is_large ? soft('This cluster has too many regions to scan for locks.')
      : shown(read('locks', { older_s: 0 }, 10), lockTable)),
    panel('Latest errors', null, shown(found, ({ jobs }) => table('errors', perJob(jobs, job => job.latest_errors), [
      ['Job', 'job'], ['When', 'ago_s', formatAgo], ['Key', 'key'], ['Error', 'error']]))),
    panel('Earlier minutes', null, shown(found, ({ jobs }) => table('minutes', perJob(jobs, job => job.earlier), [
      ['Job', 'job'], ['Seconds ago', 'ago_s'], ['Succeeded', 'succeeded'], ['Failed', 'failed'], ['p50', 'p50_ms', formatMs],
      ['Mean store call', row => row.store_calls?.mean_ms, formatMs], ['Mean timestamp call', row => row.timestamp_calls?.mean_ms, formatMs]]))),
    panel('Interruptions', null, shown(found, ({ jobs }) => table('interruptions', perJob(jobs, job => job.interruptions), [
      ['Job', 'job'], ['Began', 'began_ago_s', formatAgo], ['Lasted', 'lasted_s', formatDuration], ['Failed requests', 'failed']]))),
  ]
}

const callsOf = job => ['timestamp', 'store'].flatMap(kind =>
  Object.entries(job.last_30_s?.[`${kind}_calls`] ?? {}).map(([member, calls]) => ({ member, kind, ...calls })))

const jobTable = jobs => table('jobs', jobs.map(job => ({ ...job, ...job.last_30_s })), [
  ['Job', 'name'], ['State', 'state'], ['Started', 'started_ago_s', formatAgo], ['Succeeded', 'succeeded'], ['Failed', 'failed'],
  ['p50', 'p50_ms', formatMs], ['Worst p99', 'worst_p99_ms', formatMs], ['Transaction', 'transaction'],
  ['', job => job.state === 'running' && actionButton('stop-job', { job: job.name })],
], { empty: 'None. Only the workloads that Drillyard runs are listed here.', tone: job => job.failed > 0 && 'warn' })

const lockTable = locks => table('locks', locks, [
  ['Transaction', 'transaction'], ['Age', 'age_s', formatDuration], ['TTL', 'ttl_s', formatDuration], ['Keys', 'keys'], ['Primary key', 'primary'],
  ['', lock => actionButton('end-transactions', { primary: lock.primary }, { label: 'Roll back', parameters: [],
    about: `Roll back transaction ${lock.transaction}. If its client is still working, that work is lost.` })]])
