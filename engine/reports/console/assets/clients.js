// The page of connected clients. Connections with the same client ID, host and software share a row.

import { at, get } from './api.js'
import { h } from './dom.js'
import { bytes, lasting, many, whole } from './format.js'
import { clusterHead, command, empty, missing, strange, table } from './parts.js'

const EVERY_MS = 5000
const ROWS = 500

const host = ({ peer }) => peer.replace(/:\d+$/, '')
const software = row => [row.software, row.software_version].filter(Boolean).join(' ')

function merged(connections) {
  const byClient = Map.groupBy(connections, row => JSON.stringify([row.client_id, host(row), row.protocol, software(row)]))
  return [...byClient].map(([key, all]) => {
    const sum = name => all.reduce((total, row) => total + row[name], 0)
    const distinct = name => [...new Set(all.map(row => row[name] ?? null))].filter(value => value !== null)
    return { ...all[0], key, count: all.length, sent: sum('bytes_in_per_second'), received: sum('bytes_out_per_second'), idle: Math.min(...distinct('idle_seconds')), brokers: distinct('broker').sort((a, b) => a - b), groups: distinct('group') }
  }).sort((a, b) => b.sent + b.received - a.sent - a.received || a.key.localeCompare(b.key))
}

export async function clients(page) {
  page.source = 'connections'
  await page.live(EVERY_MS, async () => {
    const answer = await get('connections', page.signal)
    const external = answer.connections.filter(row => !Number.isInteger(row.peer_broker))
    const connections = external.filter(row => row.bytes_in > 0)
    const rows = merged(connections)
    page.show('Clients', clusterHead('clients', h('span.soft', many(connections.length, 'connection'))), missing(answer),
      rows.length === 0 ? empty('No client is connected.') : table({
        label: 'Clients', rows: rows.slice(0, ROWS), key: row => row.key,
        columns: [
          { label: 'Client ID', wide: true, cell: row => (row.client_id ? strange(row.client_id, 80) : h('span.soft', 'none')) },
          { label: 'Host', mono: true, cell: host },
          { label: 'Protocol', minor: true, cell: row => row.protocol },
          { label: 'Software', cell: row => software(row) && strange(software(row), 40) },
          { label: 'Groups', cell: row => [row.groups.slice(0, 2).map((id, index) => [index > 0 && ', ', h('a', { href: at('group', { id }) }, strange(id, 30))]), row.groups.length > 2 && ` and ${row.groups.length - 2} more`] },
          { label: 'Brokers', minor: true, cell: row => strange(row.brokers.join(' '), 30) },
          { label: 'Connections', num: true, cell: row => whole(row.count) },
          { label: 'Sent', num: true, cell: row => `${bytes(row.sent)}/s` },
          { label: 'Received', num: true, cell: row => `${bytes(row.received)}/s` },
          { label: 'Idle', num: true, minor: true, cell: row => lasting(row.idle * 1000) },
        ],
      }),
      (rows.length > ROWS || answer.total > answer.connections.length) && h('p.soft', `Only the busiest of ${many(answer.total, 'connection')} are shown.`),
      connections.length < external.length && h('p.soft', `Not shown: ${many(external.length - connections.length, 'connection')} without any data, such as the brokers\u2019 checks of each other.`),
      command('millctl connections'))
  })
}
