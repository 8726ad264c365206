// The topic list, in pages of 100, and the form that creates a topic.

import { at, get, topicPath } from './api.js'
import { h, settled } from './dom.js'
import { bytes, lasting, plurals, whole } from './format.js'
import { go } from './router.js'
import { actions, partly, refused, session } from './session.js'
import { deed, empty, field, missing, state, strange, table } from './parts.js'

const EVERY_MS = 10_000
const A_PAGE = 100

/** Describes the retention of a topic. */
export function kept({ retention_ms: ms, cleanup_policy: policy = 'delete' }) {
  const time = ms === null || ms === undefined || Number(ms) < 0 ? 'forever' : lasting(Number(ms))
  if (policy === 'compact') return 'newest of each key'
  return policy.includes('compact') ? `${time}, newest of each key` : time
}

const asleep = () => h('a.soft', { href: 'disks', title: 'Not used since the broker started. The Disks page shows its size.' }, 'not open')

export async function topics(page) {
  await session.known
  let field = null
  const look = async () => {
    const query = Object.fromEntries(page.query)
    const { match = '', sort = 'name', after } = query
    page.source = at('topics', { match, sort, after, limit: A_PAGE })
    const answer = await get(page.source, page.signal)
    if (match !== (page.query.get('match') ?? '')) return
    const name = after && match === '' ? ` · after ${after}` : ''
    field ??= filter(page, match, look)
    page.show(`Topics${name}`,
      h('div.head', h('h1', 'Topics'), h('span.soft', match ? `${whole(answer.total)} with \u201c${match}\u201d` : whole(answer.total)), field, actions(h('a.button', { href: 'create-topic' }, 'Create topic'))),
      missing(answer),
      answer.topics.length === 0
        ? match ? empty(h('span', 'No topic has ', h('code', match), ' in its name.'), answer.near?.length > 0 && h('p', 'Similar: ', answer.near.map((near, index) => [index > 0 && ', ', h('a', { href: topicPath(near) }, near)])))
          : empty(after ? 'No more topics.' : 'No topics yet. A topic is created when a client first writes to it, or here.')
        : table({
          label: 'Topics', rows: answer.topics, key: row => row.name, href: row => topicPath(row.name), sort,
          sorts: sorted => at('topics', { match, sort: sorted === 'name' ? null : sorted }),
          columns: [
            { label: 'Name', sort: 'name', wide: true, cell: row => [strange(row.name), row.internal && h('small.tag', 'internal')] },
            { label: 'Partitions', num: true, minor: true, cell: row => whole(row.partitions) },
            { label: 'Replicas', num: true, minor: true, cell: row => row.replication_factor },
            { label: 'Written', sort: 'rate', num: true, cell: row => (row.bytes === null ? asleep() : row.in_bytes > 0 ? `${bytes(row.in_bytes)}/s` : h('span.soft', row.in_bytes === null ? '–' : '0')) },
            { label: 'Size', sort: 'bytes', num: true, cell: row => (row.bytes === null ? asleep() : bytes(row.bytes)) },
            { label: 'Retention', minor: true, cell: kept },
            { label: 'State', cell: row => state(row.state) },
          ],
        }),
      partly(),
      (after || answer.next) && h('div.pages',
        after && h('a.button', { href: at('topics', { match, sort: sort === 'name' ? null : sort }) }, 'First'),
        answer.next && h('a.button', { href: at('topics', { match, sort: sort === 'name' ? null : sort, after: answer.next }) }, `Next ${A_PAGE}`)))
  }
  await page.live(EVERY_MS, look)
}

function filter(page, match, look) {
  const change = settled(120, async () => {
    page.set({ match: input.value.trim() || null, after: null }, { quietly: true })
    await look().catch(error => { if (!page.signal.aborted) throw error })
  })
  const input = h('input', {
    type: 'search', value: match, placeholder: 'Filter by name', 'aria-label': 'Filter by name', autocomplete: 'off', spellcheck: 'false', oninput: change,
    onkeydown: event => {
      const first = document.querySelector('main tr.leads a')
      if (event.key === 'Enter' || event.key === 'ArrowDown') {
        event.preventDefault()
        if (event.key === 'Enter' && document.querySelectorAll('main tr.leads').length === 1) go(first.href)
        else first?.focus()
      }
    },
  })
  input.kept = true
  // On a phone, the keyboard would hide the list.
  if (matchMedia('(pointer: fine)').matches) queueMicrotask(() => input.focus({ preventScroll: true }))
  return input
}

export async function createTopic(page) {
  await session.known
  const heading = h('h1', 'Create a topic')
  if (!session.state.may_change) return page.show('Create a topic', h('section.narrow', heading, refused()))
  const { brokers } = await get('cluster', page.signal)
  const name = h('input', { required: true, maxlength: 249, pattern: '[a-zA-Z0-9._\\-]+', autocomplete: 'off', spellcheck: 'false' })
  const partitions = h('input', { type: 'number', min: 1, max: 10_000, value: 1 })
  const replicas = h('input', { type: 'number', min: 1, max: brokers.length, value: Math.min(3, brokers.length) })
  const keep = h('select', [['', 'as the broker\u2019s default'], ['86400000', '1 day'], ['604800000', '7 days'], ['2592000000', '30 days'], ['-1', 'forever'], ['compact', 'the newest of each key']].map(([value, text]) => h('option', { value }, text)))
  const configs = () => (keep.value === 'compact' ? { 'cleanup.policy': 'compact' } : keep.value ? { 'retention.ms': keep.value } : {})
  const form = deed({
    label: () => `Create ${name.value || 'the topic'}`,
    fields: [field('Name', name, 'Letters, digits, dots, underscores and hyphens'), h('div.side', field('Partitions', partitions, 'More can be added later, none taken away'), field('Replicas', replicas, `At most ${plurals(brokers.length, 'broker')}`)), field('Retention', keep)],
    wants: () => name.value && { method: 'POST', path: 'topics', body: { name: name.value, partitions: partitions.valueAsNumber || 1, replication_factor: replicas.valueAsNumber || 1, configs: configs() } },
    done: () => go(topicPath(name.value)),
  })
  page.show('Create a topic', h('section.narrow', heading, form))
  name.focus()
}

