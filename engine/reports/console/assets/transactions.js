// The page of open transactions and the partitions that they block.

import { get, topicPath } from './api.js'
import { copies, h } from './dom.js'
import { hover, lasting, many, whole } from './format.js'
import { clusterHead, command, empty, missing, naming, state, strange, table } from './parts.js'
import { partly } from './session.js'

const EVERY_MS = 5000
const ROWS = 100

const age = ms => (ms < 0 ? '–' : h('span', { title: hover(ms) }, lasting(Math.max(0, Date.now() - ms))))

function abort({ transactional_id: id }) {
  const text = naming('millctl transactions abort', id)
  return copies('Copy abort command', () => text, { title: text })
}

export async function transactions(page) {
  page.source = `transactions?limit=${ROWS}`
  await page.live(EVERY_MS, async () => {
    const answer = await get(page.source, page.signal)
    const { total, transactions: open, blocked } = answer
    page.show('Transactions', clusterHead('transactions'), missing(answer),
      h('section', h('h2', many(total, 'open transaction')),
        open.length === 0 ? empty('A transaction is listed from its first write until it is committed or aborted.') : table({
          label: 'Open transactions', rows: open, key: row => row.transactional_id,
          columns: [
            { label: 'Transactional ID', wide: true, cell: row => strange(row.transactional_id) },
            { label: 'State', cell: row => row.state },
            { label: 'Open for', num: true, cell: row => age(row.started_ms) },
            { label: 'Timeout', num: true, cell: row => lasting(row.timeout_ms) },
            { label: 'Topics', cell: row => strange(row.topics.join(', '), 60) },
            { label: 'Partitions', num: true, cell: row => whole(row.partition_count) },
            { label: 'Coordinator', num: true, minor: true, cell: row => row.coordinator },
            { label: '', cell: abort },
          ],
        }),
        open.length < total && h('p.soft', `${whole(total - open.length)} more are not shown.`),
        command('millctl transactions list')),
      blocked.length > 0 && h('section', h('h2', blocked.length < ROWS ? many(blocked.length, 'blocked partition') : `The ${ROWS} longest blocked partitions`),
        h('p.soft', 'Consumers with read_committed stop at the last stable offset until the transaction ends.'),
        table({
          label: 'Blocked partitions', rows: blocked, key: row => `${row.topic}/${row.partition}`, href: row => topicPath(row.topic, 'groups'),
          columns: [
            { label: 'Topic', wide: true, cell: row => strange(row.topic) },
            { label: 'Partition', num: true, cell: row => row.partition },
            { label: 'Transaction', cell: row => [row.transactional_id === null ? `unknown, producer ${row.producer_id}` : strange(row.transactional_id, 60), ' ', row.is_late && state('stuck', 'hanging')] },
            { label: 'Blocked for', num: true, cell: row => age(row.since_ms) },
            { label: 'Records waiting', num: true, cell: row => whole(BigInt(row.high_watermark) - BigInt(row.last_stable_offset)) },
            { label: 'Last stable offset', num: true, minor: true, cell: row => whole(row.last_stable_offset) },
            { label: 'High watermark', num: true, minor: true, cell: row => whole(row.high_watermark) },
          ],
        }),
        command('millctl transactions hanging')),
      partly())
  })
}
