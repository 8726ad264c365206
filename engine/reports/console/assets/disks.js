// The page of storage use: data directories, moves between them, object stores and the largest topics.

import { at, get, topicPath } from './api.js'
import { h } from './dom.js'
import { bytes, lasting, many, whole } from './format.js'
import { bar, clusterHead, command, empty, facts, missing, notice, state, strange, table } from './parts.js'
import { partly } from './session.js'

/** Brokers list the files of every closed log for this page, so it refreshes rarely. */
const EVERY_MS = 60_000
const MAX_BACKLOGS = 10
const MAX_MESSAGE = 600

/** As in `df`, reserved blocks count as neither used nor free. Earlier releases do not report them. */
const used = ({ total_bytes: total, usable_bytes: free, used_bytes: taken = total - free }) => (total ? taken / (taken + free) : 0)
const percent = directory => Math.ceil(100 * used(directory))
const ofAll = (disks, list) => disks.flatMap(({ broker, storage }) => (storage?.[list] ?? []).map(entry => ({ broker, ...entry })))
const replicaKey = row => `${row.broker}/${row.topic}/${row.partition}`
const BROKER = { label: 'Broker', id: true, cell: row => row.broker }
const PARTITION = { label: 'Partition', cell: row => strange(`${row.topic}-${row.partition}`) }

/** Earlier releases report one directory and no `storage`. */
const directoriesOf = disk => (disk.storage ? ofAll([disk], 'directories') : [{ ...disk, path: disk.directory, state: 'online' }])

const directoryTable = (rows, broker) => table({
  label: 'Disks', rows, key: row => `${row.broker}/${row.path}`, href: row => at('disks', { broker: row.broker }), chosen: row => row.broker === broker,
  columns: [
    BROKER,
    { label: 'Directory', wide: true, mono: true, cell: row => strange(row.path) },
    { label: 'State', cell: row => [state(row.state), row.cordoned && h('small.tag', 'cordoned')] },
    { label: 'Replicas', num: true, minor: true, cell: row => whole(row.replicas ?? '–') },
    { label: 'Logs', num: true, cell: row => (row.failure ? '–' : bytes(row.log_bytes)) },
    { label: 'Free', num: true, cell: row => (row.total_bytes ? bytes(row.usable_bytes) : '–') },
    { label: 'Capacity', num: true, cell: row => (row.total_bytes ? bytes(row.total_bytes) : '–') },
    { label: 'Used', num: true, cell: row => (row.total_bytes ? `${percent(row)} %` : '–') },
    { label: '', cell: row => !row.failure && bar(used(row)) },
  ],
})

const moves = rows => rows.length > 0 && h('section', h('h2', 'Moves between directories'), table({
  label: 'Moves', rows, key: replicaKey,
  columns: [
    PARTITION, BROKER,
    { label: 'To', wide: true, mono: true, cell: row => strange(row.to) },
    { label: 'State', cell: row => state(row.failure ? 'failed' : row.remaining_bytes === null ? 'queued' : 'copying') },
    { label: 'Copied', num: true, cell: row => bytes(row.copied_bytes) },
    { label: 'Remaining', num: true, cell: row => (row.remaining_bytes === null ? '–' : bytes(row.remaining_bytes)) },
  ],
}), rows.map(row => row.failure && notice('warn', strange(`${row.topic}-${row.partition} on broker ${row.broker}: ${row.failure}`, MAX_MESSAGE))))

function stores(disks) {
  const rows = ofAll(disks, 'stores')
  const each = name => disks.map(disk => disk.storage?.tiering[name] ?? 0)
  const sum = values => values.reduce((a, b) => a + b, 0)
  const oldest = Math.max(...each('backlog_age_ms'))
  const counter = (label, name, minor = false) => ({ label, num: true, minor, cell: row => whole(row[name]) })
  return rows.length > 0 && h('section', h('h2', 'Tiered storage'),
    facts([
      ['Local', bytes(sum(disks.map(disk => disk.log_bytes))), 'All replicas of all topics'],
      ['Remote', bytes(sum(each('remote_bytes')))],
      ['Not uploaded', bytes(sum(each('backlog_bytes')))],
      ['Oldest record not uploaded', oldest > 0 ? lasting(oldest) : '–'],
    ]),
    h('p.soft', 'Requests since each broker started:'),
    table({
      label: 'Stores', rows, key: row => `${row.broker}/${row.source ?? ''}`,
      columns: [
        BROKER,
        { label: 'Store', wide: true, mono: true, cell: row => [strange(row.url), row.source && h('small.tag', strange(row.source))] },
        { label: 'State', cell: row => state(row.failure ? 'failing' : 'online') },
        counter('PUT', 'puts'), counter('GET', 'gets'), counter('LIST', 'lists', true), counter('DELETE', 'deletes', true), counter('Errors', 'errors'),
        { label: 'Written', num: true, minor: true, cell: row => bytes(row.written_bytes) },
        { label: 'Read', num: true, minor: true, cell: row => bytes(row.read_bytes) },
      ],
    }))
}

const backlogs = rows => rows.length > 0 && h('section', h('h2', 'Oldest records not uploaded'), table({
  label: 'Backlogs', rows: rows.toSorted((a, b) => b.stalled - a.stalled || b.age_ms - a.age_ms).slice(0, MAX_BACKLOGS), key: replicaKey,
  columns: [
    PARTITION, BROKER,
    { label: 'State', cell: row => state(row.stalled ? 'stalled' : 'waiting') },
    { label: 'Cause', wide: true, cell: row => strange(row.cause) },
    { label: 'Age', num: true, cell: row => lasting(row.age_ms) },
    { label: 'Size', num: true, cell: row => bytes(row.bytes) },
  ],
}))

function largestTopics({ broker, topics, total_topics: total }) {
  const largest = Math.max(...topics.map(row => row.bytes), 1)
  const hasRemote = topics.some(row => row.remote_bytes > 0)
  return h('section', h('h2', `Largest topics on broker ${broker}`),
    topics.length === 0 ? empty('No topics.') : table({
      label: 'Largest topics', rows: topics, key: row => row.name, href: row => topicPath(row.name, 'settings'),
      columns: [
        { label: 'Topic', wide: true, cell: row => strange(row.name) },
        { label: 'Replicas', num: true, cell: row => whole(row.replicas) },
        hasRemote && { label: 'Remote', num: true, cell: row => bytes(row.remote_bytes) },
        { label: hasRemote ? 'Local' : 'Size', num: true, cell: row => bytes(row.bytes) },
        { label: '', cell: row => bar(row.bytes / largest) },
      ].filter(Boolean),
    }),
    topics.length < total && h('p.soft', `Not shown: ${many(total - topics.length, 'smaller topic')}.`))
}

export async function disks(page) {
  page.source = 'disks'
  await page.live(EVERY_MS, async () => {
    const answer = await get('disks', page.signal)
    const directories = answer.disks.flatMap(directoriesOf)
    const find = broker => answer.disks.find(disk => String(disk.broker) === String(broker))
    const chosen = find(page.query.get('broker')) ?? find(directories.toSorted((a, b) => percent(b) - percent(a))[0].broker)
    page.show('Disks', clusterHead('disks'), missing(answer),
      answer.disks.flatMap(disk => disk.problems.map(problem => notice('bad', strange(`Broker ${disk.broker}: ${problem}.`, MAX_MESSAGE)))),
      answer.disks.map(disk => disk.unreadable_replicas > 0 && notice('warn', `Broker ${disk.broker} cannot measure ${many(disk.unreadable_replicas, 'replica')}.`)),
      directoryTable(directories, answer.disks.length > 1 && chosen.broker),
      moves(ofAll(answer.disks, 'moves')),
      stores(answer.disks),
      backlogs(ofAll(answer.disks, 'backlogs')),
      largestTopics(chosen),
      command('millctl storage status'),
      partly())
  })
}
