// The page of brokers, their state and their leaderships.

import { get, topicPath } from './api.js'
import { h } from './dom.js'
import { bytes, lasting, many, whole } from './format.js'
import { bar, clusterHead, command, missing, state, strange, table } from './parts.js'

const EVERY_MS = 3000

/** Renders the named listeners of a broker, or its single Kafka address. */
function listeners(broker) {
  if (!broker.listeners?.length) return strange(broker.kafka ?? '–')
  return broker.listeners.map(({ name, address, protocol }) => h('div', strange(address), h('small.tag', protocol && protocol !== name ? `${name} · ${protocol}` : name)))
}

export async function brokers(page) {
  await page.live(EVERY_MS, async () => {
    const cluster = await get('cluster', page.signal)
    page.cost(cluster.console_ms)
    const rows = cluster.brokers
    const most = Math.max(...rows.map(row => row.leaders), 1)
    page.show('Brokers',
      clusterHead('brokers', h('span.soft', `Cluster ${cluster.cluster_id} · this page comes from broker ${cluster.broker}, Millrace ${cluster.version}, up for ${lasting(Date.now() - cluster.started_ms)}`)),
      missing(cluster, rows),
      table({
        label: 'Brokers', rows, key: row => row.id,
        columns: [
          { label: 'Broker', id: true, cell: row => row.id },
          { label: 'State', cell: row => [state(row.answers ? row.state : 'unreachable', row.answers ? row.state : 'not responding'), row.cordoned && h('small.tag', 'cordoned'), row.id === cluster.controller && h('small.tag', 'controller'), row.version && row.version !== cluster.version && h('small.tag', `Millrace ${row.version}`)] },
          { label: 'Kafka clients', mono: true, cell: listeners },
          { label: 'Brokers and millctl', minor: true, mono: true, cell: row => strange(row.address ?? '–') },
          { label: 'Rack', cell: row => strange(row.rack ?? '–') },
          { label: 'Cores', minor: true, num: true, cell: row => row.shards ?? '' },
          { label: 'Leaders', num: true, cell: row => whole(row.leaders) },
          { label: '', cell: row => bar(row.leaders / most) },
          { label: 'Replicas', num: true, cell: row => whole(row.replicas) },
          { label: 'Written', num: true, cell: row => (row.rates ? `${bytes(row.rates.in_bytes)}/s` : h('span.soft', '–')) },
          { label: 'Read', num: true, cell: row => (row.rates ? `${bytes(row.rates.out_bytes)}/s` : h('span.soft', '–')) },
          { label: 'Voter', minor: true, cell: row => (row.voter ? 'yes' : 'no') },
        ],
      }),
      cluster.moving > 0 && h('section', h('h2', `${many(cluster.moving, 'partition')} being reassigned`), table({
        label: 'Moves', rows: cluster.moves, key: row => `${row.topic}/${row.partition}`, href: row => topicPath(row.topic, 'partitions'),
        columns: [
          { label: 'Topic', wide: true, cell: row => strange(row.topic) },
          { label: 'Partition', id: true, cell: row => row.partition },
          { label: 'To', cell: row => row.adding.join(' ') },
          { label: 'From', cell: row => row.removing.join(' ') },
        ],
      })),
      rows.length === 1
        ? h('section', h('h2', 'One broker: expand to a cluster'), h('p', 'It becomes a cluster without copying its data. Certificates for three brokers come first; the command says how to start each.'), command(`millctl certs --cluster-id ${cluster.cluster_id} --nodes ${rows[0].id},${rows[0].id + 1},${rows[0].id + 2}`))
        : command('millctl cluster describe'))
  })
}
