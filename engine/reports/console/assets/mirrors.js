// The page of mirrors: each topic's state, lag and problem.

import { at, get, topicPath } from './api.js'
import { h } from './dom.js'
import { lasting, many, whole } from './format.js'
import { clusterHead, command, empty, naming, notice, state, strange, table } from './parts.js'

/** Each refresh connects to the sources. */
const EVERY_MS = 10_000
const ROWS = 100

const isFollowed = topic => !['sealing', 'promoted'].includes(topic.state)

/** Fetches all pages of a mirror's status. */
async function statusOf(name, signal) {
  const status = await get(at('mirror', { name }), signal)
  for (let last = status; last.has_more;) {
    last = await get(at('mirror', { name, after: last.topics.at(-1).topic }), signal)
    status.topics.push(...last.topics)
  }
  return status
}

function problemOf({ problem, failed, lost }) {
  const others = failed > 1 ? ` (and ${whole(failed - 1)} more)` : ''
  return [problem && `${problem}${others}`, lost > 0 && `the source deleted ${many(lost, 'offset')} before they were copied`].filter(Boolean).join('; ')
}

function section({ mirror, topics, problems, groups_age_ms: groupsAge }) {
  const rows = topics.toSorted((a, b) => Boolean(problemOf(b)) - Boolean(problemOf(a)) || b.lag_ms - a.lag_ms).slice(0, ROWS)
  return h('section', { key: mirror }, h('h2', strange(mirror), `, ${many(topics.length, 'topic')}`),
    problems.map(problem => notice('warn', problem)),
    rows.filter(problemOf).map(row => notice('warn', `${row.topic}: ${problemOf(row)}`)),
    rows.length === 0 ? empty('No topic of the source matches.') : table({
      label: `Topics of ${mirror}`, rows, key: row => row.topic, href: row => topicPath(row.topic),
      columns: [
        { label: 'Topic', wide: true, cell: row => strange(row.topic) },
        { label: 'State', cell: row => state(row.problem ? 'failing' : row.state, row.state) },
        { label: 'Partitions', num: true, minor: true, cell: row => whole(row.partitions) },
        { label: 'Copied', num: true, cell: row => whole(row.copied) },
        { label: 'Lag', num: true, cell: row => (!isFollowed(row) ? '–' : row.lag === null ? 'unknown' : whole(row.lag)) },
        { label: 'Behind for', num: true, cell: row => (row.lag_ms > 0 ? lasting(row.lag_ms) : '–') },
      ],
    }),
    rows.length < topics.length && h('p.soft', `${whole(topics.length - rows.length)} more are not shown.`),
    groupsAge !== null && topics.some(isFollowed) && h('p.soft', `Group offsets were copied ${lasting(groupsAge)} ago.`),
    command(naming('millctl mirror status', mirror)))
}

export async function mirrors(page) {
  page.source = 'mirrors'
  await page.live(EVERY_MS, async () => {
    const { mirrors: names } = await get(page.source, page.signal)
    const all = await Promise.all(names.map(name => statusOf(name, page.signal)))
    page.show('Mirrors', clusterHead('mirrors'),
      all.length > 0 ? all.map(section) : empty('A mirror copies the topics of another cluster. Name it in mirror.sources, and run millctl mirror create.'))
  })
}
