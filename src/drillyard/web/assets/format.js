// Formats numbers, times and names for people. Times of day are in the browser's time zone.

const now = () => Date.now() / 1000
const formatTime = at => new Date(at * 1000).toTimeString().slice(0, 8)
const formatClock = seconds => `${Math.floor(seconds / 60)}:${String(Math.floor(seconds % 60)).padStart(2, '0')}`
const formatCount = (count, noun) => `${count.toLocaleString('en')} ${noun}${count === 1 ? '' : 's'}`
const formatNumber = new Intl.NumberFormat('en', { notation: 'compact', maximumSignificantDigits: 3 }).format
const formatAgo = seconds => `${formatDuration(Math.max(0, seconds))} ago`
const formatMs = ms => Math.abs(ms) < 1000 ? `${formatNumber(ms)} ms` : `${formatNumber(ms / 1000)} s`
const contains = (text, search) => (search ?? '').toLowerCase().split(' ').every(word => text.toLowerCase().includes(word))
const wordsOf = text => text.toLowerCase().match(/\w+/g) ?? []
const startsWords = (text, search) => wordsOf(search).every(start => wordsOf(text).some(word => word.startsWith(start)))

function formatDuration(seconds) {
  const [size, unit] = [[86400, 'days'], [3600, 'h'], [60, 'min']].find(([size]) => Math.abs(seconds) >= 2 * size) ?? [1, 's']
  return `${Math.round(seconds / size)} ${unit}`
}

function formatBytes(bytes) {
  const power = Math.min(4, Math.floor(Math.log2(Math.max(1, bytes)) / 10))
  return `${Number((bytes / 1024 ** power).toPrecision(3))} ${['B', 'KiB', 'MiB', 'GiB', 'TiB'][power]}`
}

// A PD timestamp holds milliseconds above its 18 logical bits.
const formatTimestamp = value => Number(value) ? formatAgo(now() - Number(BigInt(value) >> 18n) / 1000) : '0 (never set)'

// Show a key that PD gives in hexadecimal as text. An encoded key has a marker byte after every eight bytes.
function formatKey(hex) {
  let bytes = (hex.match(/../g) ?? []).map(pair => parseInt(pair, 16))
  if (bytes.length % 9 === 0 && bytes.every((byte, index) => index % 9 !== 8 || byte >= 0xf7)) {
    bytes = bytes.filter((_, index) => index % 9 < 8 - (0xff - bytes[index - index % 9 + 8]))
  }
  return bytes.map(byte => byte > 31 && byte < 127 ? String.fromCharCode(byte) : `\\x${byte.toString(16).padStart(2, '0')}`).join('')
}

const SPELLINGS = { pd: 'PD', tikv: 'TiKV', etcd: 'etcd', gc: 'GC', id: 'ID', pid: 'PID', dir: 'directory', s: '(seconds)' }
const LABELS = new Map(Object.entries({
  set: 'Change PD setting',
  'set-store-config': 'Change running setting',
  'edit-config': 'Edit config file',
  'pd-send': 'Send request to PD',
  ago_s: 'Seconds ago',
  keep_s: 'History to keep (seconds)',
  older_s: 'Older than (seconds)',
}))

// Turn an action or parameter name into a label, for example "run-gc" into "Run GC".
const formatLabel = name => LABELS.get(name) ?? name.split(/[-_]/)
  .map((word, index) => SPELLINGS[word] ?? (index ? word : word.charAt(0).toUpperCase() + word.slice(1))).join(' ')
