// What a cluster of three brokers with 10,012 topics answers, at one moment: the source of the pictures, and of the tests
// that need no broker. `docs/api.md` describes the form.

export const NOW = Date.parse('2026-12-21T13:01:10.000Z')
const MINUTE = 60_000
const DAY = 86_400_000

/** Numbers that look like chance, and are the same in each run. */
function dice(seed) {
  let state = seed
  return (most = 1) => {
    state = (Math.imul(state, 1664525) + 1013904223) >>> 0
    return (state / 2 ** 32) * most
  }
}

const MARKUP = '<img src=x onerror=alert(1)>'
const TURNED = 'invoice\u202egnp.exe'

const KNOWN = [
  ['orders', 12, 28_400_000, 1_214_000_000_000, 7, 'delete', 'fine'],
  ['payments', 12, 9_100_000, 388_000_000_000, 30, 'delete', 'under-min-isr'],
  ['clicks', 48, 2_300_000, 96_000_000_000, 2, 'delete', 'fine'],
  ['audit', 3, 410_000, 21_400_000_000, -1, 'delete', 'fine'],
  ['customers', 6, 96_000, 1_900_000_000, 7, 'compact', 'fine'],
  ['shipments', 6, 41_000, 7_300_000_000, 14, 'delete', 'under-replicated'],
  ['returns', 3, 0, 412_000_000, 14, 'delete', 'fine'],
  ['prices', 1, 0, 38_000_000, 7, 'compact', 'fine'],
  ['returns-dead-letters', 1, 0, 0, 7, 'delete', 'fine'],
  ['sensors.raw', 1000, null, null, 7, 'delete', 'fine'],
  ['__consumer_offsets', 50, 3_100, 14_000_000, 7, 'compact', 'fine'],
  ['orders-by-region', 12, null, null, 7, 'delete', 'fine'],
]

const ID = 'a3Vd0wYPTFqjJ1uQmB7x4g'
const topic = ([name, partitions, in_bytes, bytes, days, cleanup_policy, state]) => ({
  name, id: ID, partitions, replication_factor: 3, internal: name.startsWith('__'), state, bytes, in_bytes,
  in_records: in_bytes === null ? null : Math.round(in_bytes / 410), retention_ms: String(days < 0 ? -1 : days * DAY), cleanup_policy,
})

export const topics = [
  ...KNOWN.map(topic),
  ...Array.from({ length: 10_000 }, (_, index) => topic([`tenant-${String(index).padStart(4, '0')}.events`, 3, null, null, 7, 'delete', 'fine'])),
].sort((a, b) => (a.name < b.name ? -1 : 1))

const broker = (id, more = {}) => ({ id, state: 'active', cordoned: false, address: `10.0.0.1${id}:9644`, kafka: `10.0.0.1${id}:9092`, rack: 'abc'[id], shards: 8, leaders: 10_480 + id * 17, replicas: 31_440, voter: true, answers: true, version: '0.9.0', console: '127.0.0.1:9645', rates: { seconds: 2, in_bytes: 20_600_000 + id * 311_000, in_records: 49_200, out_bytes: 48_150_000 - id * 97_000, out_records: 115_500 }, ...more })
const listeners = [{ name: 'PLAINTEXT', address: '10.0.0.11:9092', protocol: 'PLAINTEXT' }, { name: 'OUTSIDE', address: 'kafka-1.example.com:9093', protocol: 'SASL_SSL' }]

export const cluster = {
  cluster_id: '5f0c4e8d2b7a4c11', version: '0.9.0', broker: 0, controller: 0, started_ms: NOW - 19 * DAY, kafka: '10.0.0.10:9092', quic: '10.0.0.10:9644',
  topics: topics.length, partitions: 31_152, brokers: [broker(0), broker(1, { listeners }), broker(2, { answers: false, leaders: 0, version: null, console: null, rates: null })],
  rates: { seconds: 2, in_bytes: 41_200_000, in_records: 98_400, out_bytes: 96_300_000, out_records: 231_000 },
  acknowledged: { p50_us: 1084, p99_us: 4310 },
  troubles: [
    { severity: 'bad', text: 'payments: 2 of 12 partitions have too few replicas in sync. Producers with acks=all are refused.', topic: 'payments', group: null, broker: null, command: 'millctl topic describe payments' },
    { severity: 'warn', text: 'Broker 2 has not been heard for 40 s. Its 3,120 partitions are led by others.', topic: null, group: null, broker: 2, command: null },
  ],
  moving: 2, moves: [{ topic: 'clicks', partition: 3, adding: [1], removing: [2] }, { topic: 'clicks', partition: 9, adding: [0], removing: [2] }],
  console_ms: 41.5,
  missing: [{ broker: 2, address: '10.0.0.12:9644', why: 'broker 2 is unavailable' }],
}

const change = (ago, user, text, resource, operation, name) => ({ at_ms: NOW - ago, user, address: '10.0.0.31', text, resource, operation, name, broker: 0 })
export const changes = {
  changes: [
    change(4 * MINUTE, 'ann', 'settings changed', 'setting', 'Alter', 'topic "orders": retention.ms'), change(31 * MINUTE, null, 'group deleted', 'group', 'Delete', MARKUP),
    change(3 * DAY, 'ben', 'topic created', 'topic', 'Create', 'shipments'),
  ],
}

const rule = (text, permission = 'Allow') => ({ text, permission, principal: `User:${text.split(' ')[0]}`, operation: 'Read', resource_type: 'topic', resource_name: 'orders', pattern_type: 'literal', host: '*' })
export const access = {
  logins: true, rules_hold: true, total_users: 3, total_rules: 4,
  users: [{ name: 'ann', mechanisms: ['SCRAM-SHA-256', 'SCRAM-SHA-512'], is_super_user: true }, { name: 'ben', mechanisms: ['SCRAM-SHA-512'], is_super_user: false }, { name: MARKUP, mechanisms: ['SCRAM-SHA-512'], is_super_user: false }],
  rules: [rule('ben may read each topic that begins with orders'), rule('ben may read group billing'), rule('No user may delete every topic', 'Deny'), rule(`${TURNED} may write topic audit`)],
}

/** A strip with a gap, and a peak behind it. */
export const timeline = (records, from, to, bars) => ({
  from_ms: from, step_ms: Math.floor((to - from) / bars),
  records: Array.from({ length: bars }, (_, index) => (records.length === 0 || Math.abs(index - bars * 0.6) < 4 ? 0 : Math.round(38_000 + 9_000 * Math.sin(index / 7) + (index > bars * 0.64 && index < bars * 0.68 ? 30_000 : 0)))),
})

/** The rates at a look, the first of which is the one above. */
export const rates = look => Object.fromEntries(Object.entries(cluster.rates).map(([name, rate], index) => [name, name === 'seconds' ? rate : rate * (1 + 0.16 * Math.sin(look * 0.9 + index) * Math.sin(look * 0.37) * (look > 0 ? 1 : 0))]))

const group = (group, verdict, behind_ms, lag, members, state = 'Stable') => ({ group, state, type: 'consumer', protocol: 'consumer', members, lag: lag === null ? null : String(lag), behind_ms, verdict })
export const groups = [
  group('billing', 'falling back', 12 * MINUTE, 4_104_543, 5),
  group('audit', 'behind', 40_000, 91_200, 2),
  group('reports', 'behind', 3 * DAY, 1_204, 0, 'Empty'),
  group('thumbnails', 'stuck', 9 * MINUTE, 5_410, 2),
  group('new-search-index', 'never read', null, null, 1),
  ...['checkout', 'fraud', 'mail', 'stock', 'warehouse/eu'].map((name, index) => group(name, 'keeps up', 180 + index * 45, 12 + index * 31, 2 + index)),
  group('nightly', 'idle', null, 0, 0, 'Empty'),
  group(`scan ${MARKUP}`, 'idle', null, 0, 0, 'Empty'),
]

const member = index => ({ member: `billing-${index}-8f2b11c${index}`, client_id: index === 3 ? TURNED : `billing-${index}`, host: `10.0.0.${13 + index}`, instance_id: null, partitions: { orders: index < 3 ? [index, index + 5, index + 9] : [index, index + 5] } })
const offset = (partition, verdict, behind_ms, end, lag, reader) => ({
  topic: 'orders', partition, committed: lag === null ? null : String(end - lag), high_watermark: String(end), lag: lag === null ? null : String(lag), behind_ms, verdict, member: member(reader).member, host: member(reader).host,
})
export const billing = {
  group: 'billing', state: 'Stable', type: 'consumer', protocol: 'consumer', assignor: 'uniform', epoch: 7, coordinator: 1,
  sentence: '12 minutes behind and falling further: partition 3 of orders gets 5,700 records/s, and 4,000 are read.',
  members: [1, 2, 3, 4, 5].map(member),
  offsets: [
    offset(3, 'falling back', 12 * MINUTE, 91_204_131, 4_104_331, 2), offset(7, 'never read', null, 88_001_200, null, 4),
    ...[0, 1, 2, 4, 5, 6, 8, 9, 10, 11].map(index => offset(index, 'keeps up', 200 + index * 37, 90_120_216 + index * 31_007, 12 + index * 19, 1 + (index % 5))),
  ],
}

const STAGES = [
  ['receive', 'from its first byte to its last', 0.8, 1.0, 1.2, 1.3, 96], ['queue', 'waiting in the queue', 1.1, 2.4, 6.1, 12.8, 410], ['append', 'copied and checked', 8.2, 11.4, 15.6, 18.1, 730], ['device', 'until it is on the device', 902, 1052, 1720, 4254, 11_900],
  ['replicate', 'until all replicas in sync have it', 12, 16.4, 41, 96, 2_100], ['ack', 'until its acknowledgement leaves', 0.6, 0.9, 1.4, 2.2, 71], ['deliver', 'until a waiting consumer gets it', 2.1, 4.8, 9.4, 31, 1_250],
]
const stage = factor => ([name, words, ...us]) => ({ stage: name, words, count: 61_240, ...Object.fromEntries(['p10_us', 'p50_us', 'p90_us', 'p99_us', 'max_us'].map((field, index) => [field, us[index] * factor])), counts: us.map((value, index) => [value * factor * 1000, [6124, 24_496, 24_496, 5512, 612][index]]) })
export const latency = {
  window: '1m', sentence: 'A batch is acknowledged after 1.1 ms in the median. The device stage takes 97 % of that. Since the start it was 0.9 ms.', stages: STAGES.map(stage(1)), total_p50_us: 1084,
  total: stage(1)(['total', 'the whole write, from socket to ack', 930, 1084, 1790, 4400, 12_300]), brokers: [{ broker: 0, stages_only: false }], requests: {},
  breakdown: [{ name: 'median', count: 6124, total_us: 1084, socket_us: 0.5, stages_us: [1, 2, 11, 1052, 17, 1] }],
  before: { sentence: 'Since the start it was 0.9 ms.', stages: STAGES.map(stage(0.84)) },
}

const roll = dice(7)
export const slow = {
  batches: Array.from({ length: 24 }, (_, index) => {
    const device = 4300 - index * 110 + roll(60)
    const stages = [1.1, 4 + roll(9), 12 + roll(8), device, index % 5 === 0 ? roll(900) : 14, 1.2]
    return { broker: index % 3, at_ms: NOW - Math.floor(index / 4) * 41_000 - 900, shard: index % 2, topic: index % 3 ? 'orders' : 'payments', partition: index % 12, bytes: 14_000 + Math.round(roll(90_000)), peer: `10.0.0.${11 + (index % 4)}:5${1000 + index}`, protocol: 'kafka', total_us: stages.reduce((a, b) => a + b), stages_us: stages }
  }),
}
const core = (name, busy, spin, more = {}) => ({ broker: 0, name, busy_percent: busy, spin_percent: spin, wait_percent: 0, pauses: 0, sleep_percent: 100 - busy - spin, in_bytes: busy * 460_000, out_bytes: busy * 1_060_000, memory_percent: 12 + busy / 4, device_writes: busy * 31, connections: 4 + Math.round(busy / 3), stalls: 0, ...more })
export const cores = { seconds: 2, shards: [core('shard 0', 62, 5), core('shard 1', 12, 0, { stalls: 1 }), core('shard 2', 9, 2), core('shard 3', 7, 0)] }

const CONFIGS = [
  ['retention.ms', '604800000', '604800000', 'long', 'How long a record is kept.'], ['retention.bytes', '-1', '-1', 'long', 'How much a partition keeps; the oldest goes first.'],
  ['cleanup.policy', 'delete', 'delete', 'list', 'What happens to old records: they are deleted, or the newest of each key stays.'], ['max.message.bytes', '4194304', '1048588', 'int', 'The largest batch that is taken.'],
  ['min.insync.replicas', '2', '1', 'int', 'So many replicas must have a record before a producer with acks=all hears that it is stored.'], ['segment.bytes', '1073741824', '1073741824', 'int', 'The size of one file of the log.'],
  ['compression.type', 'producer', 'producer', 'string', 'How batches are stored: as they come, or packed anew.'], ['message.timestamp.type', 'CreateTime', 'CreateTime', 'string', 'Whether a record has the time of its producer or of the broker.'],
  ['unclean.leader.election.enable', 'false', 'false', 'boolean', 'Whether a replica that lacks records may lead when no other is left.'],
]
export const about = row => ({ ...row, configs: CONFIGS.map(([name, value, normal, type, documentation]) => ({ name, value, is_default: value === normal, default: normal, type, documentation, read_only: false })), groups: row.name === 'orders' ? ['billing', 'audit', 'checkout'] : [] })

export const partitions = row => Array.from({ length: row.partitions }, (_, partition) => {
  const poor = row.state !== 'fine' && (partition === 3 || partition === 7)
  const start = 81_000_000 + partition * 1009
  return {
    partition, leader: partition % 2, leader_epoch: 14, replicas: [partition % 3, (partition + 1) % 3, (partition + 2) % 3], isr: poor ? [partition % 2] : row.state === 'fine' ? [0, 1, 2] : [0, 1, 2].filter(id => id !== 2 || partition % 3), state: poor ? row.state : 'fine',
    log_start: row.bytes === null ? null : String(start), high_watermark: row.bytes === null ? null : String(start + 10_204_131), log_end: row.bytes === null ? null : String(start + 10_204_131), bytes: row.bytes === null ? null : Math.round((row.bytes / row.partitions) * (0.8 + ((partition * 7) % 5) / 10)), segments: 96, shard: partition % 8,
  }
})

const chance = dice(42)
const NAMES = ['user-17', 'user-4', 'user-2093', 'user-881', 'user-17', 'user-550', 'user-31']
const CITIES = ['Leeds', 'Utrecht', 'Århus', 'Łódź', 'Porto', 'Graz', '東京']
const json = index => `{"id":${9007199254740993n + BigInt(index) * 61n},"user":"${NAMES[index % 7]}","total":${(20 + chance(400)).toFixed(2)},"currency":"EUR","items":[{"sku":"B-${1000 + Math.floor(chance(9000))}","count":${1 + (index % 3)}},{"sku":"C-${100 + Math.floor(chance(900))}","count":1}],"city":"${CITIES[(index * 3) % 7]}","gift":${index % 4 === 0},"note":null}`
const record = (index, value, more = {}) => ({
  partition: (index * 5 + 3) % 12, offset: String(91_204_131 - index * 13), timestamp: NOW - 1200 - index * 640 - Math.floor(chance(300)), key: NAMES[index % 7], value, value_bytes: new TextEncoder().encode(value ?? '').length, value_cut: false,
  headers: [{ name: 'source', value: 'web' }, { name: 'trace', value: `4bf92f3577b34da6a3ce929d0e0e47${(index + 16).toString(16)}` }], compression: 'lz4', transactional: false, ...more,
})
// Protobuf: 1 = 150, 2 = "testing", 3 = { 1 = 7 }.
const PROTOBUF = '0896011207746573746e6e671a020807'.replace('6e6e', '696e')
export const records = Array.from({ length: 400 }, (_, index) => record(index, json(index)))
export const strangers = [
  record(0, `<script>alert("${MARKUP}")</script>`, { key: MARKUP, headers: [{ name: MARKUP, value: TURNED }], partition: 0 }),
  record(1, TURNED, { key: TURNED, partition: 0 }),
  record(2, undefined, { key: undefined, key_hex: '00ff10', value: undefined, value_hex: PROTOBUF, value_bytes: 16, partition: 0 }),
  record(3, undefined, { value: undefined, value_hex: '000000002a00' + PROTOBUF, value_bytes: 22, partition: 0 }),
  record(4, null, { partition: 0 }),
  record(5, '', { key: '', partition: 0, timestamp: -1 }),
  record(6, `{"deep":${'['.repeat(400)}${']'.repeat(400)}}`, { partition: 0 }),
  record(7, `{"long":"${'x'.repeat(262_000)}`, { value_cut: true, value_bytes: 50_000_000, partition: 0 }),
  record(8, undefined, { value: undefined, value_hex: 'fffefdfc'.repeat(2000), value_bytes: 8000, partition: 0 }),
  record(9, 'tab\tnewline\nnull\u0000escape\u001b[31m', { partition: 0 }),
]
