// Share groups with their records and dead letters, and the topics with delayed records.

import { Refusal, at, get, send, topicPath } from './api.js'
import { h } from './dom.js'
import { bytes, hover, lasting, many, moment, whole } from './format.js'
import { command, deed, empty, facts, field, groupsHead, missing, naming, notice, state, strange, table } from './parts.js'
import { go, say } from './router.js'
import { actions, partly, refused, session } from './session.js'

const EVERY_MS = 5000
const ROWS = 100
/** A due record that has waited this long is reported as late. */
const LATE_MS = 1000
const COUNTS = [
  ['Waiting', 'waiting', 'Records that wait for a consumer or for the end of a backoff'],
  ['In flight', 'in_flight', 'Records that a consumer has locked'],
  ['Retried', 'retried', 'Waiting records that were delivered before'],
  ['Dead', 'dead', 'Records that were rejected or reached the delivery limit, including those sent back since'],
]

const countColumns = COUNTS.map(([label, name]) => ({ label, num: true, cell: row => (row.records ? whole(row.records[name]) : '–') }))
const time = ms => h('span', { title: hover(ms) }, moment(ms))
const recordLink = (topic, partition, offset) => at(topicPath(topic), { from: `${partition}:${offset}`, at: `${partition}:${offset}` })
const head = (about, ...more) => h('div.head', h('h1', strange(about.group)), h('span.soft', `${many(about.members.length, 'member')} · ${about.state} · share group`), more)
const notShown = (total, rows) => rows.length < total && h('p.soft', `${whole(total - rows.length)} more are not shown.`)

export const queues = page => (page.path === 'queue' ? one(page) : list(page))

async function list(page) {
  const after = page.query.get('after')
  page.source = at('queues', { after, limit: ROWS })
  await page.live(EVERY_MS, async () => {
    const [answer, delays] = await Promise.all([get(page.source, page.signal), get(`delays?limit=${ROWS}`, page.signal)])
    page.show('Queues', groupsHead('queues'), missing(answer) ?? missing(delays),
      h('section', h('h2', many(answer.total, 'share group')),
        answer.queues.length === 0 ? empty('A share group appears when its first consumer joins.') : table({
          label: 'Share groups', rows: answer.queues, key: row => row.group, href: row => at('queue', { id: row.group }),
          columns: [
            { label: 'Group', wide: true, cell: row => strange(row.group) },
            ...countColumns,
            { label: 'Members', num: true, cell: row => whole(row.members) },
          ],
        }),
        (after || answer.next) && h('div.pages', after && h('a.button', { href: 'queues' }, 'First'), answer.next && h('a.button', { href: at('queues', { after: answer.next }) }, `Next ${ROWS}`)),
        command('millctl queue list')),
      h('section', h('h2', 'Delayed records'),
        delays.topics.length === 0 ? empty('A topic can delay records if it is created with delivery.delay.max.ms.') : table({
          label: 'Delayed records', rows: delays.topics, key: row => row.topic, href: row => topicPath(row.topic),
          columns: [
            { label: 'Topic', wide: true, cell: row => strange(row.topic) },
            { label: 'Waiting', num: true, cell: row => `${row.missing_partitions > 0 ? 'at least ' : ''}${whole(row.records)}` },
            { label: 'Size', num: true, cell: row => bytes(row.bytes) },
            { label: 'Next due', num: true, cell: row => (row.late_ms >= LATE_MS ? state('behind', `${lasting(row.late_ms)} late`) : row.next_due_ms === null ? '–' : time(row.next_due_ms)) },
          ],
        }),
        notShown(delays.total, delays.topics)),
      partly())
  })
}

async function one(page) {
  const { id = '', do: action, from } = Object.fromEntries(page.query)
  await session.known
  page.source = at('queue', { id, limit: ROWS })
  if (action === 'redrive' || action === 'reset') {
    const about = await get(page.source, page.signal)
    page.keys.Escape = () => go(at('queue', { id }))
    return page.show(id, head(about), session.state.may_change ? { redrive, reset }[action](about, page) : refused())
  }
  await page.live(EVERY_MS, async () => {
    const about = await get(page.source, page.signal)
    const dead = about.has_dead_letter_topic && await get(at('queue/dead-letters', { id, from }), page.signal).catch(error => {
      if (!(error instanceof Refusal)) throw error
      return { error }
    })
    const { records, partitions } = about
    const failed = partitions.find(row => row.error)
    const configs = Object.entries(about.configs ?? {})
    page.show(id,
      head(about, actions(
        (dead.letters?.length > 0 || dead.next) && h('a.button', { href: at('queue', { id, do: 'redrive' }) }, 'Send dead letters back'),
        h('a.button', { href: at('queue', { id, do: 'reset' }) }, 'Reset'),
        h('a.button', { href: at('group', { id, do: 'delete' }) }, 'Delete'))),
      failed && notice('warn', `Some partitions are not counted: ${failed.error}`),
      records.expired > 0 && notice('warn', `Deleted from the log before processing: ${many(records.expired, 'record')}.`),
      records.pending_dead_letters > 0 && notice('warn', `Not written yet: ${many(records.pending_dead_letters, 'dead letter')}.`),
      facts(COUNTS.map(([label, name, meaning]) => [label, whole(records[name]), meaning])),
      h('section', h('h2', 'Partitions'), table({
        label: 'Partitions', rows: partitions, key: row => `${row.topic}/${row.partition}`, href: row => at(topicPath(row.topic), { partition: row.partition }),
        columns: [
          { label: 'Topic', wide: true, cell: row => strange(row.topic) },
          { label: 'Partition', num: true, cell: row => row.partition },
          ...countColumns,
          { label: 'Start offset', num: true, minor: true, cell: row => whole(row.start ?? '–') },
          { label: 'End offset', num: true, minor: true, cell: row => whole(row.end ?? '–') },
        ],
      }), notShown(about.partition_count, partitions)),
      h('section', h('h2', 'Dead letters'), deadLetters(dead),
        (from || dead.next) && h('div.pages', from && h('a.button', { href: at('queue', { id }) }, 'First'), dead.next && h('a.button', { href: at('queue', { id, from: dead.next }) }, 'Next'))),
      configs.length > 0 && h('section', h('h2', 'Settings'), table({
        label: 'Settings', rows: configs, key: ([name]) => name,
        columns: [{ label: 'Setting', cell: ([name]) => name }, { label: 'Value', wide: true, cell: ([, value]) => strange(value) }],
      })),
      command(naming('millctl queue describe', id)))
  })
}

function deadLetters(dead) {
  if (!dead) return empty('The group keeps no dead letters because errors.deadletterqueue.topic.name is not set.')
  if (dead.error) return notice('warn', dead.error.message)
  if (dead.letters.length === 0) return empty(dead.next ? 'This part of the dead-letter topic has no letters of the group.' : 'There are no dead letters to send back.')
  return table({
    label: 'Dead letters', rows: dead.letters, key: row => `${row.partition}:${row.offset}`,
    href: row => (row.preview === null ? recordLink(row.source_topic, row.source_partition, row.source_offset) : recordLink(dead.topic, row.partition, row.offset)),
    columns: [
      { label: 'Record', cell: row => [strange(row.source_topic, 60), ` ${row.source_partition}:${row.source_offset}`] },
      { label: 'Failed at', num: true, cell: row => time(row.timestamp) },
      { label: 'Deliveries', num: true, cell: row => row.delivery_count },
      { label: 'Reason', cell: row => strange(row.reason, 60) },
      { label: 'Value', wide: true, mono: true, cell: row => h('div.line', row.preview === null ? h('span.soft', 'not copied') : strange(row.preview)) },
    ],
  })
}

function redrive({ group: id }, page) {
  const skip = h('input', { type: 'checkbox' })
  const path = at('queue/redrive', { id })
  return h('section.narrow', h('h2', 'Send dead letters back'),
    h('p', 'Each record is appended to its original partition, so every group that reads the topic receives it again. Letters that were already sent back are not repeated.'),
    deed({
      label: () => 'Send back',
      fields: [h('label', skip, ' Skip letters that cannot be sent back')],
      wants: () => ({ method: 'POST', path, body: { skip_unusable: skip.checked } }),
      done: async step => {
        let { sent, skipped } = step
        while (step.until) {
          say(`${many(sent, 'record')} sent back so far.`)
          step = await send('POST', path, { skip_unusable: skip.checked, until: step.until })
          sent += step.sent
          skipped += step.skipped
        }
        say(`${many(sent, 'record')} sent back${skipped > 0 ? `, ${whole(skipped)} skipped` : ''}.`)
        if (!page.signal.aborted) await go(at('queue', { id }))
      },
    }))
}

function reset({ group: id, members, topics }) {
  if (members.length > 0) return notice('warn', `Stop its ${many(members.length, 'member')} first.`)
  if (topics.length === 0) return empty('The group has no partitions to reset.')
  const topic = h('select', topics.map(name => h('option', { value: name }, name)))
  const to = h('select', h('option', { value: 'earliest' }, 'Earliest: deliver all records again'), h('option', { value: 'latest' }, 'Latest: skip all waiting records'))
  return h('section.narrow', h('h2', 'Reset the queue'),
    h('p', 'This discards the acknowledgements and delivery counts in all partitions of the topic.'),
    deed({
      danger: true,
      label: () => 'Reset',
      fields: [field('Topic', topic), field('Start', to)],
      wants: () => ({ method: 'POST', path: at('queue/reset', { id }), body: { topic: topic.value, to: to.value } }),
      done: () => go(at('queue', { id })),
    }))
}
