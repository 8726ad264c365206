// The page that breaks down acknowledgement latency by stage.

import { at, get, topicPath } from './api.js'
import { h } from './dom.js'
import { bytes, clockMs, hover, micros, whole } from './format.js'
import { command, empty, missing, notice, state, strange, table } from './parts.js'

const EVERY_MS = 5000
const WINDOWS = [['10s', '10 s'], ['1m', 'minute'], ['10m', '10 min'], ['start', 'since the start']]
// The stages in processing order. The index determines the colour, as in the broker's reports.
const STAGES = ['receive', 'queue', 'append', 'device', 'replicate', 'ack', 'deliver']
const colour = stage => Math.max(0, STAGES.indexOf(stage)) % 6
const fill = stage => `f${colour(stage)}${stage === 'deliver' ? ' striped' : ''}`
/** Stages with a smaller share of the bar are not labelled. */
const NAMED = 0.12

/** Returns the axis shared by all stages: the powers of ten that enclose the data. */
function axis(stages) {
  const low = Math.min(...stages.map(stage => stage.p10_us).filter(us => us > 0), 100)
  const high = Math.max(...stages.map(stage => stage.max_us), 1000)
  const from = Math.floor(Math.log10(Math.max(low, 0.1)))
  const to = Math.max(Math.ceil(Math.log10(high)), from + 2)
  const ticks = Array.from({ length: to - from + 1 }, (_, index) => 10 ** (from + index))
  return { ticks, at: us => `${Math.max(0, Math.min(1, (Math.log10(Math.max(us, 10 ** from)) - from) / (to - from))) * 100}%` }
}

function row(stage, { ticks, at: place }) {
  const wide = (from, to) => `${Math.max(parseFloat(place(to)) - parseFloat(place(from)), 0.4)}%`
  return h('svg.range', { 'aria-hidden': 'true', class: `s${colour(stage.stage)}` },
    ticks.slice(1, -1).map(tick => h('line.grid', { x1: place(tick), x2: place(tick), y1: 0, y2: 24 })),
    h('line.whole', { x1: place(stage.p10_us), x2: place(stage.max_us), y1: 12, y2: 12 }),
    h('rect.band', { x: place(stage.p10_us), width: wide(stage.p10_us, stage.p99_us), y: 7, height: 10, rx: 2 }),
    h('line.median', { x1: place(stage.p50_us), x2: place(stage.p50_us), y1: 4, y2: 20 }),
    h('circle.longest', { cx: place(stage.max_us), cy: 12, r: 2.5 }))
}

/** Renders a stacked bar of the medians of the stages that a producer waits for. */
export function composition(produce) {
  const sum = produce.reduce((sum, stage) => sum + stage.p50_us, 0)
  return [
    h('div.parts', { role: 'img', 'aria-label': produce.map(stage => `${stage.stage} ${micros(stage.p50_us)}`).join(', ') }, produce.map(stage => {
      const part = stage.p50_us / sum
      return h('div', { class: fill(stage.stage), title: `${stage.stage}: ${micros(stage.p50_us)}, ${Math.round(part * 100)} %`, style: { 'flex-grow': part } }, part >= NAMED && h('span', stage.stage, ' ', Math.round(part * 100), ' %'))
    })),
    h('p.soft', `${micros(sum)}: the sum of the stages\u2019 medians, drawn to scale`),
  ]
}

/** Returns the stages in a response that a producer waits for. */
export const waited = ({ stages }) => stages.filter(stage => stage.count > 0 && stage.stage !== 'deliver')

export async function latency(page) {
  const parts = {}
  let ids = []
  const draw = (window, topic) => show(page, parts, window, topic, ids)
  await page.live(EVERY_MS, async () => {
    const window = page.query.get('window') ?? '1m'
    const topic = page.query.get('topic') ?? ''
    const broker = page.query.get('broker') ?? ''
    page.source = at('latency', { window, topic, broker })
    // The broker samples the cores before it responds, so the page renders without waiting.
    const gather = async (name, path) => {
      parts[name] = await get(path, page.signal).catch(error => ({ error }))
      if (parts.found) draw(window, topic)
    }
    const rest = [gather('slow', at('slow', { broker })), gather('cores', at('cores', { broker })), ids.length === 0 && get('cluster', page.signal).then(({ brokers }) => { ids = brokers.map(({ id }) => id) }, () => {})]
    parts.found = await get(page.source, page.signal)
    draw(window, topic)
    await Promise.all(rest)
  })
}

function show(page, { found, slow, cores }, window, topic, ids) {
  const broker = page.query.get('broker') ?? ''
  const one = cores?.shards && new Set(cores.shards.map(row => row.broker)).size < 2
  const stages = found.stages.filter(stage => stage.count > 0)
  const produce = waited(found)
  const scale = axis(stages)
  page.show('Latency',
    h('div.head', h('h1', 'Latency'),
      h('nav.tabs', { 'aria-label': 'Window' }, WINDOWS.map(([value, label]) => h('a', { href: at('latency', { window: value === '1m' ? null : value, topic, broker }), 'aria-current': value === window ? 'page' : null }, label))),
      ids.length > 1 && h('nav.tabs', { 'aria-label': 'Broker' }, ['', ...ids].map(id => h('a', { href: at('latency', { window: window === '1m' ? null : window, topic, broker: id }), 'aria-current': String(id) === broker ? 'page' : null }, id === '' ? 'all brokers' : id))),
      topic && h('span.chip', 'topic ', strange(topic), ' ', h('a', { href: at('latency', { window, broker }), 'aria-label': 'All topics' }, '×'))),
    missing(found),
    h('p.sentence', found.sentence),
    produce.length === 0 ? empty('Nothing was written in this time.', window !== 'start' && h('a', { href: at('latency', { window: 'start', topic }) }, 'Since the start')) : [
      h('section', h('h2', 'Latency by stage'),
        composition(produce)),
      h('section', table({
        label: 'Stages', rows: stages, key: stage => stage.stage,
        columns: [
          { label: 'Stage', cell: stage => [h('span.dot', { class: fill(stage.stage) }), stage.stage] },
          { label: h('span.ticks', scale.ticks.slice(0, -1).map(tick => h('span', { style: { left: scale.at(tick) } }, micros(tick)))), wide: true, cell: stage => row(stage, scale) },
          { label: 'Median', num: true, cell: stage => micros(stage.p50_us) },
          { label: 'p99', num: true, cell: stage => micros(stage.p99_us) },
          { label: 'Max', minor: true, num: true, cell: stage => micros(stage.max_us) },
          { label: 'Batches', minor: true, num: true, cell: stage => whole(stage.count) },
          { label: 'Description', minor: true, cell: stage => h('span.soft', stage.words) },
        ],
      }), h('p.soft.small', 'Band: from the fastest tenth to 99 %. Stroke: the median. Dot: the longest.')),
    ],
    h('section', h('h2', 'Slowest batches of 10 minutes'), !slow ? null : slow.error ? notice('warn', slow.error.message, slow.error.hint) : slowest(slow.batches, ids.length > 1 && broker === '')),
    h('section', h('h2', 'Cores'), !cores ? null : cores.error ? notice('warn', cores.error.message, cores.error.hint) : works(cores, one)),
    command(topic ? `millctl hist --topic=${topic}` : window === '10s' ? 'millctl hist' : `millctl hist --window ${window}`))
}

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

function stagesOf(batch) {
  const named = Array.isArray(batch.stages_us) ? batch.stages_us.map((us, index) => [STAGES[index], us]) : Object.entries(batch.stages_us)
  return named.filter(([, us]) => us > 0)
}

function slowest(batches, several) {
  if (batches.length === 0) return h('p.soft', 'None was slow.')
  const rows = folded(batches).slice(0, 12)
  const most = rows[0].total_us
  return table({
    label: 'Slowest batches', rows, key: row => `${row.at_ms}/${row.shard}/${row.topic}/${row.partition}/${row.total_us}`, href: row => at(topicPath(row.topic), { from: `@${row.at_ms - 1000}`, partition: row.partition }),
    columns: [
      { label: 'Time', cell: row => h('span', { title: hover(row.at_ms) }, clockMs(row.at_ms)) },
      { label: 'Took', num: true, cell: row => h('b', micros(row.total_us)) },
      {
        label: 'Stages', wide: true, cell: row => h('span.stack', { title: stagesOf(row).map(([stage, us]) => `${stage} ${micros(us)}`).join('\n') },
          stagesOf(row).map(([stage, us]) => h('span', { class: fill(stage), style: { width: `${(us / most) * 100}%` } }))),
      },
      { label: 'Mostly', cell: row => { const [stage, us] = stagesOf(row).reduce((most, each) => (each[1] > most[1] ? each : most), ['', 0]); return `${stage} ${Math.round((us / row.total_us) * 100)} %` } },
      { label: 'Where', cell: row => [strange(row.topic, 60), ' ', row.partition, row.like > 0 && h('small.tag', `and ${row.like} more within 1 ms`)] },
      several && { label: 'Broker', num: true, cell: row => row.broker },
      { label: 'Size', minor: true, num: true, cell: row => bytes(row.bytes) },
      { label: 'From', cell: row => h('span.soft', strange(row.peer ?? '', 60)) },
    ].filter(Boolean),
  })
}

function works({ shards, seconds }, one) {
  return [table({
    label: 'Cores', rows: shards, key: row => `${row.broker}/${row.name}`,
    columns: [
      !one && { label: 'Broker', id: true, cell: row => row.broker },
      { label: 'Core', id: true, cell: row => strange(row.name) },
      {
        label: '', wide: true, cell: row => h('span.stack.cores', { 'aria-hidden': 'true' },
          h('span.f0', { style: { width: `${row.busy_percent}%` } }), h('span.f0.hatched', { style: { width: `${row.spin_percent}%` } })),
      },
      { label: 'Busy', num: true, cell: row => `${Math.round(row.busy_percent)} %` },
      { label: 'Polling', num: true, cell: row => `${Math.round(row.spin_percent)} %` },
      { label: 'Idle', num: true, cell: row => `${Math.round(row.sleep_percent)} %` },
      { label: 'In', minor: true, num: true, cell: row => `${bytes(row.in_bytes)}/s` },
      { label: 'Out', minor: true, num: true, cell: row => `${bytes(row.out_bytes)}/s` },
      { label: 'Memory', minor: true, num: true, cell: row => `${Math.round(row.memory_percent)} %` },
      { label: 'Connections', minor: true, num: true, cell: row => whole(row.connections) },
      { label: 'Stalls', num: true, cell: row => (row.stalls > 0 ? state('behind', row.stalls) : h('span.soft', '0')) },
    ].filter(Boolean),
  }), h('p.soft.small', `Of the last ${Math.round(seconds)} s. Polling is not load: it stops when work arrives.`)]
}

