// The page of disk use by broker and topic.

import { at, get, topicPath } from './api.js'
import { h } from './dom.js'
import { bytes, many, whole } from './format.js'
import { bar, clusterHead, empty, missing, notice, strange, table } from './parts.js'
import { partly } from './session.js'

/** Brokers list the files of every closed log for this page, so it refreshes rarely. */
const EVERY_MS = 60_000

const used = disk => (disk.total_bytes ? 1 - disk.usable_bytes / disk.total_bytes : 0)

export async function disks(page) {
  page.source = 'disks'
  await page.live(EVERY_MS, async () => {
    const answer = await get('disks', page.signal)
    const chosen = answer.disks.find(disk => String(disk.broker) === page.query.get('broker')) ?? answer.disks.toSorted((a, b) => Math.round(100 * used(b)) - Math.round(100 * used(a)))[0]
    const { topics, total_topics: total } = chosen
    page.show('Disks', clusterHead('disks'), missing(answer),
      answer.disks.map(disk => disk.unreadable_replicas > 0 && notice('warn', `Broker ${disk.broker} cannot measure ${many(disk.unreadable_replicas, 'replica')}.`)),
      table({
        label: 'Disks', rows: answer.disks, key: row => row.broker, href: row => at('disks', { broker: row.broker }), chosen: row => row === chosen,
        columns: [
          { label: 'Broker', id: true, cell: row => row.broker },
          { label: 'Directory', wide: true, mono: true, minor: true, cell: row => strange(row.directory) },
          { label: 'Logs', num: true, cell: row => bytes(row.log_bytes) },
          { label: 'Free', num: true, cell: row => (row.total_bytes ? bytes(row.usable_bytes) : '–') },
          { label: 'Capacity', num: true, cell: row => (row.total_bytes ? bytes(row.total_bytes) : '–') },
          { label: 'Used', num: true, cell: row => (row.total_bytes ? `${Math.round(100 * used(row))} %` : '–') },
          { label: '', cell: row => bar(used(row)) },
        ],
      }),
      h('section', h('h2', `Largest topics on broker ${chosen.broker}`),
        topics.length === 0 ? empty('No topics.') : table({
          label: 'Largest topics', rows: topics, key: row => row.name, href: row => topicPath(row.name, 'settings'),
          columns: [
            { label: 'Topic', wide: true, cell: row => strange(row.name) },
            { label: 'Replicas', num: true, cell: row => whole(row.replicas) },
            { label: 'Size', num: true, cell: row => bytes(row.bytes) },
            { label: '', cell: row => bar(row.bytes / Math.max(topics[0].bytes, 1)) },
          ],
        }),
        topics.length < total && h('p.soft', `Not shown: ${many(total - topics.length, 'smaller topic')}.`)),
      partly())
  })
}
