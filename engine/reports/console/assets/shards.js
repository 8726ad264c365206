// The load of each shard, as a map and as a table.

import { at, get } from './api.js'
import { h } from './dom.js'
import { bytes, whole } from './format.js'
import { command, missing, state, strange, table } from './parts.js'
import { brokerIds, choices, header, scope } from './stages.js'

const EVERY_MS = 3000
const percent = value => `${Math.round(value)} %`
const perSecond = value => `${bytes(value)}/s`
/** The darkest shade stands for `full`, or else for the largest value in the map. */
const MEASURES = [
  { field: 'busy_percent', label: 'busy', format: percent, full: 100 },
  { field: 'in_bytes', label: 'produced', format: perSecond },
  { field: 'out_bytes', label: 'consumed', format: perSecond },
  { field: 'memory_percent', label: 'memory', format: percent, full: 100 },
  { field: 'connections', label: 'connections', format: whole },
]

export async function shardLoad(page) {
  const ids = brokerIds(page)
  const { broker } = scope(page)
  const measure = MEASURES.find(({ label }) => label === page.query.get('by')) ?? MEASURES[0]
  page.source = at('cores', { broker })
  await page.live(EVERY_MS, async () => {
    const found = await get(page.source, page.signal)
    const brokers = Map.groupBy(found.shards, row => row.broker)
    const full = measure.full ?? Math.max(1, ...found.shards.map(row => row[measure.field]))
    const tile = row => h('li', { style: { '--load': row[measure.field] / full } }, h('span', 'shard ', strange(row.name)), h('b', measure.format(row[measure.field])))
    page.show('Shards',
      header(page, await ids),
      missing(found),
      h('section', h('h2', 'Load per shard'), choices(page, 'Measure', 'by', MEASURES.map(({ label }) => [label, label]), 'busy'),
        [...brokers].map(([id, rows]) => h('div.shard-map', h('h3', `Broker ${id}`), h('ul', rows.map(tile))))),
      h('section', details(found, brokers.size < 2)),
      command(broker ? `millctl top --broker-id ${Number(broker)}` : 'millctl top'))
  })
}

function details({ shards, seconds }, one) {
  return [table({
    label: 'Shards', rows: shards, key: row => `${row.broker}/${row.name}`,
    columns: [
      !one && { label: 'Broker', id: true, cell: row => row.broker },
      { label: 'Shard', id: true, cell: row => strange(row.name) },
      {
        label: '', wide: true, cell: row => h('span.stack.cores', { 'aria-hidden': 'true' },
          h('span.f0', { style: { width: `${row.busy_percent}%` } }), h('span.f0.hatched', { style: { width: `${row.spin_percent}%` } })),
      },
      { label: 'Busy', num: true, cell: row => `${Math.round(row.busy_percent)} %` },
      { label: 'Polling', num: true, cell: row => `${Math.round(row.spin_percent)} %` },
      { label: 'Waiting', num: true, cell: row => percent(row.wait_percent) },
      { label: 'Idle', num: true, cell: row => `${Math.round(row.sleep_percent)} %` },
      { label: 'In', minor: true, num: true, cell: row => `${bytes(row.in_bytes)}/s` },
      { label: 'Out', minor: true, num: true, cell: row => `${bytes(row.out_bytes)}/s` },
      { label: 'Memory', minor: true, num: true, cell: row => `${Math.round(row.memory_percent)} %` },
      { label: 'Connections', minor: true, num: true, cell: row => whole(row.connections) },
      { label: 'Stalls', num: true, cell: row => (row.stalls > 0 ? state('behind', row.stalls) : h('span.soft', '0')) },
      { label: 'Pauses', num: true, cell: row => (row.pauses > 0 ? state('behind', row.pauses) : h('span.soft', '0')) },
    ].filter(Boolean),
  }), h('p.soft.small', `Measured over the last ${Math.round(seconds)} s. Polling is not load: it stops when work arrives. A waiting shard has work but no CPU.`)]
}
