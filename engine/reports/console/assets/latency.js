// The page that shows the percentiles of writes, of their stages and of Kafka requests.

import { at, get, topicPath } from './api.js'
import { lineChart, logAxis } from './charts.js'
import { h } from './dom.js'
import { bytes, clockMs, hover, micros, whole } from './format.js'
import { command, empty, missing, notice, strange, table } from './parts.js'
import { brokerIds, choices, coverage, fill, header, isRead, quantile, scope, STAGES, stroke, topicFilter } from './stages.js'

const EVERY_MS = 5000
const WINDOWS = [['10s', '10 s'], ['1m', 'minute'], ['10m', '10 min'], ['start', 'since the start']]
/** The curves end at p99.99, and have this many points for each of its four nines. */
const POINTS_PER_NINE = 16

/** Renders the shares of the stages in the writes of a band, as a bar and its legend. */
export function composition(band) {
  const parts = stagesOf(band).map(([stage, us]) => ({ stage, part: us / band.total_us, text: `${stage} ${Math.round(100 * us / band.total_us)} %` }))
  return [
    h('div.parts', { 'aria-hidden': 'true' }, parts.map(({ stage, part, text }) => h('div', { class: fill(stage), title: text, style: { 'flex-grow': part } }, h('span', text)))),
    h('ul.legend', { 'aria-label': 'Stages' }, parts.map(({ stage, text }) => h('li', h('span.dot', { class: fill(stage) }), text))),
  ]
}

/** Returns the stages in a response that a producer waits for. */
const waited = ({ stages }) => stages.filter(stage => stage.count > 0 && !isRead(stage.stage))

export async function latency(page) {
  const ids = brokerIds(page)
  const window = page.query.get('window') ?? '1m'
  const { broker, topic } = scope(page)
  page.source = at('latency', { window, topic, broker })
  await page.live(EVERY_MS, async () => {
    const [found, slow, all] = await Promise.all([get(page.source, page.signal), get(at('slow', { broker }), page.signal).catch(error => ({ error })), ids])
    const stages = [...waited(found), found.total, ...found.stages.filter(({ stage }) => isRead(stage))].filter(Boolean)
    const requests = Object.entries(found.requests).map(([api, summary]) => ({ api, ...summary }))
    page.show('Latency',
      header(page, all, !topic && choices(page, 'Window', 'window', WINDOWS, '1m'), topicFilter(page)),
      missing(found),
      h('p.sentence', found.sentence),
      coverage(page, found.brokers),
      stages.length === 0 ? h('section', empty('Nothing was written in this time.', window !== 'start' && !topic && h('a', { href: at('latency', { window: 'start', broker }) }, 'Since the start')))
        : h('section', h('h2', 'Latency by stage'), curves(stages), stageTable(stages)),
      found.breakdown.length > 0 && h('section', h('h2', 'Stages of the median and the slowest writes'), breakdown(found.breakdown)),
      requests.length > 0 && h('section', h('h2', 'Kafka requests'),
        table({ label: 'Kafka requests', rows: requests, key: row => row.api, columns: [{ label: 'API', cell: row => row.api }, ...PERCENTILES] }),
        h('p.soft.small', 'Fetch includes the wait for new records, and JoinGroup the wait for other members.')),
      h('section', h('h2', `Slowest batches of 10 minutes${topic ? ', in all topics' : ''}`), slow.error ? notice('warn', slow.error.message, slow.error.hint) : slowest(slow.batches, all.length > 1 && !broker)),
      command(`millctl hist${topic ? ` --topic=${topic}` : window === '10s' ? '' : ` --window ${window}`}${broker ? ` --broker-id ${Number(broker)}` : ''}`))
  })
}

/** Plots latency against 1 / (1 - quantile). A curve ends where its samples run out. */
function curves(stages) {
  const odds = Array.from({ length: 4 * POINTS_PER_NINE + 1 }, (_, index) => 10 ** (index / POINTS_PER_NINE))
  const lines = stages.map(({ stage, count, counts }) => ({
    name: stage, look: stroke(stage), points: odds.filter(one => one <= Math.max(count, 2)).map(one => [one, quantile(counts, 1 - 1 / one) / 1e3]),
  }))
  const values = lines.flatMap(({ points }) => points.map(([, us]) => Math.max(us, 0.1)))
  const x = logAxis(1, odds.at(-1), one => `p${Number((100 - 100 / one).toFixed(Math.floor(Math.log10(one))))}`)
  return lineChart({ label: 'Latency by percentile', x: { ...x, ticks: [2, ...x.ticks.slice(1)] }, y: logAxis(Math.min(...values), Math.max(...values), micros), lines })
}

const PERCENTILES = [
  ...['p50', 'p90', 'p99', 'p99.9', 'p99.99', 'max'].map(label => ({ label, num: true, minor: ['p90', 'p99.99', 'max'].includes(label), cell: row => micros(row[`${label.replace('.', '_')}_us`]) })),
  { label: 'Count', minor: true, num: true, cell: row => whole(row.count) },
]

function stageTable(stages) {
  const rows = stages.map(stage => ({ ...stage, p99_9_us: quantile(stage.counts, 0.999) / 1e3, p99_99_us: quantile(stage.counts, 0.9999) / 1e3 }))
  return table({
    label: 'Stages', rows, key: row => row.stage,
    columns: [
      { label: 'Stage', cell: row => [h('span.dot', { class: fill(row.stage) }), row.stage] },
      ...PERCENTILES,
      { label: 'Description', minor: true, cell: row => h('span.soft', row.words) },
    ],
  })
}

/** Renders the stages of a batch or band as a bar whose full width stands for `most`. */
const stack = (row, most) => h('span.stack', { title: stagesOf(row).map(([stage, us]) => `${stage} ${micros(us)}`).join('\n') },
  stagesOf(row).map(([stage, us]) => h('span', { class: fill(stage), style: { width: `${(us / most) * 100}%` } })))

function largest(row) {
  const [stage, us] = stagesOf(row).reduce((most, each) => (each[1] > most[1] ? each : most), ['', 0])
  return `${stage} ${Math.round((us / row.total_us) * 100)} %`
}

const breakdown = bands => table({
  label: 'Breakdown', rows: bands, key: band => band.name,
  columns: [
    { label: 'Writes', cell: band => band.name },
    { label: 'Mean', num: true, cell: band => h('b', micros(band.total_us)) },
    { label: 'Stages', wide: true, cell: band => stack(band, band.total_us) },
    { label: 'Largest', cell: largest },
    { label: 'Count', minor: true, num: true, cell: band => whole(band.count) },
  ],
})

/**
 * Merges slow batches within a millisecond of each other into one event, usually one device
 * flush.
 */
function folded(batches) {
  const rows = []
  for (const batch of batches.toSorted((a, b) => a.at_ms - b.at_ms)) {
    const last = rows.at(-1)
    if (last && batch.at_ms - last.at_ms <= 1) {
      last.like += 1
      if (batch.total_us > last.total_us) Object.assign(last, batch)
    } else rows.push({ ...batch, like: 0 })
  }
  return rows.toSorted((a, b) => b.total_us - a.total_us)
}

/** The API includes the socket stage in the first value. */
function stagesOf({ socket_us: socket = 0, stages_us: [first, ...rest] }) {
  return [socket, first - socket, ...rest].map((us, index) => [STAGES[index], us]).filter(([, us]) => us > 0)
}

function slowest(batches, several) {
  if (batches.length === 0) return h('p.soft', 'None was slow.')
  const rows = folded(batches).slice(0, 12)
  const most = rows[0].total_us
  return table({
    label: 'Slowest batches', rows, key: row => `${row.at_ms}/${row.shard}/${row.topic}/${row.partition}/${row.total_us}`, href: row => at(topicPath(row.topic), { from: `@${row.at_ms - 1000}`, partition: row.partition }),
    columns: [
      { label: 'Time', cell: row => h('span', { title: hover(row.at_ms) }, clockMs(row.at_ms)) },
      { label: 'Total', num: true, cell: row => h('b', micros(row.total_us)) },
      { label: 'Stages', wide: true, cell: row => stack(row, most) },
      { label: 'Largest', cell: largest },
      { label: 'Where', cell: row => [strange(row.topic, 60), ' ', row.partition, row.like > 0 && h('small.tag', `and ${row.like} more within 1 ms`)] },
      several && { label: 'Broker', num: true, cell: row => row.broker },
      { label: 'Size', minor: true, num: true, cell: row => bytes(row.bytes) },
      { label: 'From', cell: row => h('span.soft', strange(row.peer ?? '', 60)) },
    ].filter(Boolean),
  })
}
