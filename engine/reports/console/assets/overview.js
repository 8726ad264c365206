// The overview page: cluster health and activity.

import { at, get, sentence, topicPath } from './api.js'
import { copies, h } from './dom.js'
import { bytes, count, hover, lasting, many, micros, moment, whole } from './format.js'
import { composition } from './latency.js'
import { actions, session } from './session.js'
import { bar, command, missing, notice, state, strange, table } from './parts.js'

const EVERY_MS = 3000
/** Rates need two samples, so the second refresh comes early. */
const FIRST_MS = 1000
/**
 * Latency is refreshed less often, because merging histograms is the most expensive request and
 * one-minute values change slowly.
 */
const LATENCY_EACH = 6
/** The number of recent changes to show. */
const CHANGES = 5
// The number of rate samples that the page keeps. The broker stores no history for it.
const KEPT = 60
/** A sparkline with fewer samples does not use its full width. */
const FEW = 20
const seen = { in: [], out: [], broker: null }

function remember({ broker, rates }) {
  // Rates are differences, so the first refresh has none.
  if (!rates) return
  if (seen.broker !== broker) Object.assign(seen, { in: [], out: [], broker })
  for (const [name, rate] of [['in', rates.in_bytes], ['out', rates.out_bytes]]) seen[name] = [...seen[name], rate].slice(-KEPT)
}

/** Renders a sparkline with the newest value on the right. */
function spark(values) {
  const most = Math.max(...values, 1)
  const step = 100 / (Math.max(values.length, FEW) - 1)
  const points = values.map((value, index) => `${100 - (values.length - 1 - index) * step} ${23 - (value / most) * 21}`)
  return h('svg.spark', { viewBox: '0 0 100 24', preserveAspectRatio: 'none', 'aria-hidden': 'true' }, values.length > 1 && h('path', { d: `M${points.join('L')}` }))
}

const figure = (label, value, more = {}) => h('div.figure', { title: more.title, key: label }, h('span', label), h('b', value), more.under && h('small', more.under), more.line && spark(more.line))

export const notRead = partitions => `${many(partitions, 'partition')} not read yet`

export function behind({ behind_ms: ms, verdict, lag, unread_partitions: unread }) {
  if (verdict === 'blocked') return 'waits for a transaction'
  if (verdict === 'never read') return unread ? notRead(unread) : 'not read yet'
  const late = ms === null || ms === undefined ? (lag === null || lag === undefined ? 'behind' : `${many(lag, 'record')} behind`) : `${lasting(ms)} behind`
  const trend = { 'falling back': `${late}, growing`, stuck: `${late}, not advancing` }[verdict] ?? late
  return unread ? `${trend}, ${notRead(unread)}` : trend
}

function trouble({ severity, text, topic, group, broker, page, command: remedy }) {
  const where = page ? page : group ? at('group', { id: group }) : topic ? topicPath(topic, 'partitions') : broker !== null && broker !== undefined ? 'brokers' : null
  return notice(severity, h('bdi', text), where && h('a.button', { href: where }, 'View'), remedy && copies('Copy command', () => remedy, { title: remedy }))
}

/** Renders a change with its user and time. */
function change({ at_ms: ms, user, address, text, operation, resource, name }) {
  const what = h('b', strange(name, 80))
  // Setting names follow the name of their resource.
  const topic = operation === 'Delete' ? null : resource === 'topic' ? name : /^topic "([\w.-]+)"/.exec(name)?.[1]
  return h('li', { key: `${ms}/${text}/${name}` }, h('span.soft', { title: hover(ms) }, moment(ms)), ' ', sentence(text).replace(/\.$/, ''), ': ', topic ? h('a', { href: topicPath(topic, 'settings') }, what) : what,
    h('span.soft', ' by ', user ? strange(user, 80) : 'an unauthenticated client', address && ` at ${address}`))
}

function nothingYet(cluster) {
  const kafka = cluster.kafka ?? '127.0.0.1:9092'
  return h('section.start',
    h('h2', 'No topics yet'),
    h('p', 'Any Kafka client can write to ', h('code', kafka), '; a topic is created on the first write. With Kafka\u2019s own tool:'),
    command(`kafka-console-producer.sh --bootstrap-server ${kafka} --topic events`),
    h('p', 'or with millctl:'),
    command('echo \'hello\' | millctl produce events'),
    actions(h('a.button.primary', { href: 'create-topic' }, 'Create a topic')))
}

export async function overview(page) {
  let looks = 0
  let latency = { breakdown: [] }
  let changes = { changes: [] }
  // The latency bar is optional, so errors are ignored.
  const lately = async () => { latency = await get('latency?window=1m', page.signal).catch(() => latency) }
  const done = async () => { changes = await get(`changes?limit=${CHANGES}`, page.signal).catch(() => changes) }
  await page.live(EVERY_MS, async () => {
    const [cluster, groups, topics] = await Promise.all([
      get('cluster', page.signal),
      get('groups?limit=6', page.signal).catch(error => ({ error })),
      get('topics?sort=rate&limit=6', page.signal).catch(error => ({ error })),
      session.known,
      // Skipped on the first refresh, which delays the page.
      looks++ % LATENCY_EACH === 1 && lately(),
      done(),
    ])
    remember(cluster)
    page.cost(cluster.console_ms)
    const { rates, acknowledged, brokers } = cluster
    const answering = brokers.filter(broker => broker.answers && broker.state === 'active').length
    const late = (groups.groups ?? []).filter(({ verdict }) => !['keeps up', 'idle'].includes(verdict))
    const written = (topics.topics ?? []).filter(topic => topic.in_bytes > 0)
    const [median] = latency.breakdown
    const most = Math.max(...written.map(topic => topic.in_bytes), 1)
    const alone = brokers.length === 1
    page.show('',
      h('h1.away', 'Overview'),
      // Unavailable brokers are already listed as problems.
      missing(cluster, brokers),
      cluster.troubles.length > 0
        ? h('section.troubles', { 'aria-label': 'Problems' }, cluster.troubles.map(trouble))
        : h('p.well', state('fine', 'Healthy'), h('span.soft', alone ? 'One broker, no problems.' : 'All partitions have a leader and all their replicas.')),
      cluster.notes && h('section', { 'aria-label': 'Notes' }, cluster.notes.map(note => notice('', note))),
      h('section.figures', { 'aria-label': 'Figures' },
        figure(alone ? 'broker' : 'brokers', alone ? `${brokers[0].id}` : `${answering} of ${brokers.length}`, { under: alone ? `Millrace ${cluster.version}` : 'responding' }),
        figure('topics', whole(cluster.topics), { under: many(cluster.partitions, 'partition') }),
        figure('written', rates ? `${bytes(rates.in_bytes)}/s` : '–', { under: rates && `${count(rates.in_records)} records/s`, line: seen.in, title: 'What producers sent in the last seconds' }),
        figure('read', rates ? `${bytes(rates.out_bytes)}/s` : '–', { under: rates && `${count(rates.out_records)} records/s`, line: seen.out, title: 'What consumers got in the last seconds' }),
        figure('produce latency', acknowledged?.p50_us ? micros(acknowledged.p50_us) : '–', { under: acknowledged?.p99_us ? `median of the last seconds; p99 ${micros(acknowledged.p99_us)}` : rates && 'nothing written lately' })),
      cluster.topics === 0 ? nothingYet(cluster) : h('div.halves',
        h('section', h('h2', h('a', { href: 'groups' }, 'Groups with lag')),
          missing(groups, brokers),
          groups.error ? notice('warn', groups.error.message, groups.error.hint)
            : late.length === 0 ? h('p.soft', groups.total ? `None: ${groups.total === 1 ? 'the one group' : `all ${whole(groups.total)} groups`}${groups.missing?.length ? ' that could be asked' : ''} keep${groups.total === 1 ? 's' : ''} up.` : groups.missing?.length ? 'None that could be asked.' : 'No group has committed anything yet.')
              : table({
                label: 'Groups with lag', rows: late, key: row => row.group, href: row => at('group', { id: row.group }),
                columns: [
                  { label: 'Group', cell: row => strange(row.group), wide: true },
                  { label: 'Lag (records)', num: true, cell: row => (row.lag === null ? '' : count(Number(row.lag))) },
                  { label: 'State', cell: row => state(row.verdict, behind(row)) },
                ],
              })),
        h('section', h('h2', h('a', { href: 'topics?sort=rate' }, 'Busiest topics')),
          topics.error ? notice('warn', topics.error.message, topics.error.hint)
            : written.length === 0 ? h('p.soft', rates?.in_bytes === 0 ? 'No current writes.' : 'Measuring \u2026')
              : table({
                label: 'Busiest topics', rows: written, key: row => row.name, href: row => topicPath(row.name),
                columns: [
                  { label: 'Topic', cell: row => strange(row.name), wide: true },
                  { label: 'Written', num: true, cell: row => `${bytes(row.in_bytes)}/s` },
                  { label: '', cell: row => bar(row.in_bytes / most) },
                ],
              }))),
      median && h('section', h('h2', h('a', { href: 'latency' }, 'Produce latency by stage')), composition(median), h('p.soft', 'Measured on the median writes (p45 to p55) of the last minute.')),
      changes.changes.length > 0 && h('section', h('h2', 'Recent changes'), h('ul.lately', changes.changes.map(change))))
    return rates ? EVERY_MS : FIRST_MS
  })
}
