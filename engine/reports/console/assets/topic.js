// The page of a topic: tabs for records, partitions, groups and settings, and forms to change it.

import { at, get, topicPath } from './api.js'
import { h, prose } from './dom.js'
import { bytes, inUnits, many, meaning, whole } from './format.js'
import { behind } from './overview.js'
import { records } from './records.js'
import { go, say } from './router.js'
import { actions, refused, session } from './session.js'
import { bar, command, deed, empty, facts, field, missing, naming, notice, state, strange, table } from './parts.js'
import { kept } from './topics.js'

const EVERY_MS = 5000
const A_PAGE = 100
/** The number of partitions per request, and the maximum number shown. */
const AT_ONCE = 500
const MOST_PARTITIONS = 5000
/** Each group needs a separate request, so their number and refresh rate are limited. */
const MOST_GROUPS = 20
const GROUPS_EVERY_MS = 15_000
const TABS = [['', 'Records'], ['partitions', 'Partitions'], ['groups', 'Groups'], ['settings', 'Settings']]

export async function topic(page) {
  const [name, tab = ''] = page.groups
  const [about] = await Promise.all([get(topicPath(name), page.signal), session.known])
  page.source = topicPath(name, { '': 'records', partitions: 'partitions' }[tab] ?? '')
  const frame = (...nodes) => page.show(tab ? `${name}, ${tab}` : name,
    h('div.head.topic',
      h('h1', strange(name)),
      h('nav.tabs', { 'aria-label': 'Topic' }, TABS.map(([path, label]) => h('a', { href: topicPath(name, path), 'aria-current': path === tab ? 'page' : null }, label))),
      h('span.soft.about', [about.in_bytes > 0 && `${bytes(about.in_bytes)}/s`, about.bytes !== null && bytes(about.bytes), kept(about) && `kept ${kept(about)}`].filter(Boolean).join(' · ')),
      about.state !== 'fine' && state(about.state),
      actions(h('a.button', { href: topicPath(name, 'produce') }, 'Produce'))),
    ...nodes)
  const shows = { '': records, partitions, groups, settings, produce, delete: remove }
  await shows[tab](page, about, frame)
}

// Frequently changed settings, which are listed first.
const USUAL = ['retention.ms', 'retention.bytes', 'cleanup.policy', 'min.insync.replicas', 'max.message.bytes', 'compression.type', 'segment.bytes']

// Partition states, worst first, and the colours of their squares.
const UNWELL = ['leaderless', 'damaged', 'under-min-isr', 'under-replicated', 'blocked']
const SQUARE = 12
const ACROSS = 100

/** Renders a square for each partition on this page. One path per state keeps large maps cheap. */
function map(partitions) {
  const across = Math.min(ACROSS, partitions.length)
  const byState = Map.groupBy(partitions.map((partition, index) => ({ ...partition, index })), ({ state }) => state)
  const path = list => list.map(({ index }) => `M${(index % across) * SQUARE} ${Math.floor(index / across) * SQUARE}h10v10h-10z`).join('')
  return h('svg.map', { viewBox: `0 0 ${across * SQUARE} ${Math.ceil(partitions.length / across) * SQUARE}`, width: across * SQUARE, role: 'img', 'aria-label': [...byState].map(([state, list]) => `${list.length} ${state}`).join(', ') },
    [...byState].map(([state, list]) => h('path', { class: state, d: path(list) })))
}

/** Fetches all partitions, up to the display limit. */
async function all(page, about) {
  const found = { partitions: [], missing: [], total: 0 }
  let after = null
  do {
    const answer = await get(at(topicPath(about.name, 'partitions'), { limit: AT_ONCE, after }), page.signal)
    found.partitions.push(...answer.partitions)
    found.missing.push(...(answer.missing ?? []))
    found.total = answer.total
    after = answer.next
  } while (after !== null && found.partitions.length < MOST_PARTITIONS)
  return found
}

async function partitions(page, about, frame) {
  let shown = A_PAGE
  const look = async () => {
    const answer = await all(page, about)
    const rank = ({ state }) => (UNWELL.includes(state) ? UNWELL.indexOf(state) : UNWELL.length)
    const rows = answer.partitions.toSorted((a, b) => rank(a) - rank(b) || a.partition - b.partition)
    const unwell = rows.filter(row => row.state !== 'fine').length
    const most = Math.max(...rows.map(row => row.bytes ?? 0), 1)
    frame(
      missing(answer),
      h('p', unwell ? `${whole(unwell)} of ${many(rows.length, 'partition')} need${unwell === 1 ? 's' : ''} attention.` : rows.length === 1 ? 'The one partition is healthy.' : `All ${whole(rows.length)} partitions are healthy.`, answer.total > rows.length && ` ${whole(answer.total - rows.length)} more are not shown.`),
      rows.length > 12 && map(answer.partitions),
      table({
        label: 'Partitions', rows: rows.slice(0, shown), key: row => row.partition, href: row => at(topicPath(about.name), { partition: row.partition }),
        columns: [
          { label: 'Partition', id: true, cell: row => row.partition },
          { label: 'State', cell: row => state(row.state) },
          { label: 'Leader', num: true, cell: row => (row.leader === null || row.leader < 0 ? 'none' : row.leader) },
          { label: 'Replicas', cell: row => row.replicas.map((id, index) => [index > 0 && ' ', h('span', { class: row.isr.includes(id) ? '' : 'lost', title: row.isr.includes(id) ? `Broker ${id} is in sync` : `Broker ${id} is not in sync` }, id)]) },
          { label: 'Start offset', num: true, minor: true, cell: row => whole(row.log_start ?? '') },
          { label: 'End offset', num: true, minor: true, cell: row => whole(row.high_watermark ?? '') },
          { label: 'Records', num: true, cell: row => held(row) },
          { label: 'Size', num: true, cell: row => (row.bytes === null ? h('span.soft', 'not open') : bytes(row.bytes)) },
          { label: '', cell: row => row.bytes > 0 && bar(row.bytes / most) },
        ],
      }),
      shown < rows.length && h('div.pages', h('button', { onclick: () => { shown += A_PAGE; page.attempt(look) } }, `${Math.min(A_PAGE, rows.length - shown)} more`)),
      command(naming('millctl topic describe', about.name)))
  }
  await page.live(EVERY_MS, look)
}

/** Returns the number of records in a partition, if it is known. */
function held({ high_watermark: end, log_start: start }) {
  return end === null || end === undefined || start === null || start === undefined ? '' : whole(BigInt(end) - BigInt(start))
}

async function groups(page, about, frame) {
  await page.live(GROUPS_EVERY_MS, async () => {
    const now = await get(topicPath(about.name), page.signal)
    const names = now.groups
    const rows = await Promise.all(names.slice(0, MOST_GROUPS).map(async name => {
      const found = await get(at('group', { id: name }), page.signal).catch(error => ({ error }))
      if (found.error) return { name, error: found.error }
      const here = found.offsets.filter(offset => offset.topic === about.name)
      // The broker lists the worst partitions first.
      return { name, worst: here[0] ?? null, state: found.state, members: found.members.length, lag: here.reduce((sum, { lag }) => sum + BigInt(lag ?? 0), 0n) }
    }))
    frame(missing(now), names.length === 0
      ? empty(now.missing?.length ? 'None of the groups that could be asked has committed anything here.' : 'No group has committed anything here. Consumers without a group leave no trace.')
      : table({
        label: 'Groups that read this topic', rows, key: row => row.name, href: row => at('group', { id: row.name }),
        columns: [
          { label: 'Group', wide: true, cell: row => strange(row.name) },
          { label: 'Members', num: true, cell: row => row.members ?? '' },
          { label: 'Lag (records)', num: true, cell: row => (row.error ? '' : whole(row.lag)) },
          { label: 'State', cell: row => (row.error ? h('span.warn', row.error.message) : row.worst ? state(row.worst.verdict, ['keeps up', 'idle'].includes(row.worst.verdict) ? row.worst.verdict : behind(row.worst)) : '') },
        ],
      }), names.length > MOST_GROUPS && h('p.soft', `${names.length - MOST_GROUPS} more read it.`))
  })
}

async function settings(page, about, frame) {
  const open = page.query.get('change')
  const may = session.state.may_change
  page.keys.Escape = () => open && page.set({ change: null })
  const row = setting => {
    const means = setting.value === null ? null : meaning(setting.name, setting.value)
    return h('div.setting', { key: setting.name, class: setting.is_default ? '' : 'changed' },
      h('div', h('code', setting.name), setting.documentation && h('p.soft', prose(setting.documentation))),
      h('div.value', h('b', strange(setting.value ?? 'not set', 300)), means && h('span.soft', means), !setting.is_default && setting.default !== null && setting.default !== undefined && h('small', 'default: ', strange(setting.default, 80))),
      may && !setting.read_only && setting.name !== open && h('a.button.small', { href: at(topicPath(about.name, 'settings'), { change: setting.name }), 'aria-label': `Change ${setting.name}` }, 'Change'),
      setting.name === open && may && changing(page, about, setting))
  }
  const changed = about.configs.filter(setting => !setting.is_default)
  const others = about.configs.filter(setting => setting.is_default)
  const takesEffect = setting => !setting.documentation?.includes('without effect')
  const idle = others.filter(setting => !takesEffect(setting))
  const usual = ({ name }) => (USUAL.includes(name) ? USUAL.indexOf(name) : USUAL.length)
  frame(
    h('section', h('h2', 'Non-default settings'),
      changed.length ? h('div.settings', changed.map(row)) : h('p.soft', 'None.')),
    h('section', h('h2', 'Default settings'), h('div.settings', others.filter(takesEffect).sort((a, b) => usual(a) - usual(b)).map(row))),
    idle.length > 0 && h('details', h('summary', `${idle.length} settings of Kafka that have no effect here`), h('div.settings', idle.map(row))),
    h('section', h('h2', 'Partitions'), h('p', `${many(about.partitions, 'partition')}, ${many(about.replication_factor, 'replica')} each.`),
      may && (open === 'partitions' ? growing(page, about) : h('a.button', { href: at(topicPath(about.name, 'settings'), { change: 'partitions' }) }, 'Add partitions'))),
    may && h('section', h('h2', 'Delete topic'), h('a.button.danger', { href: topicPath(about.name, 'delete') }, `Delete ${about.name}`)))
}

function changing(page, about, setting) {
  const choices = { boolean: ['true', 'false'], 'cleanup.policy': ['delete', 'compact', 'compact,delete'], 'compression.type': ['producer', 'uncompressed', 'gzip', 'snappy', 'lz4', 'zstd'], 'message.timestamp.type': ['CreateTime', 'LogAppendTime'] }
  const options = choices[setting.name] ?? choices[setting.type?.toLowerCase()]
  const input = options
    ? h('select', options.map(value => h('option', { value, selected: value === setting.value }, value)))
    : h('input', { value: setting.value ?? '', autocomplete: 'off', spellcheck: 'false' })
  const means = h('small')
  const tell = () => {
    const exact = inUnits(setting.name, input.value)
    means.textContent = exact === input.value.trim() ? meaning(setting.name, exact) ?? '' : exact
  }
  input.addEventListener('input', tell)
  tell()
  const back = !setting.is_default && h('input', { type: 'checkbox' })
  const value = () => (back && back.checked ? null : inUnits(setting.name, input.value))
  const form = deed({
    label: () => (value() === null ? `Reset ${setting.name}` : setting.name === 'retention.ms' && meaning(setting.name, value()) ? `Keep ${about.name} for ${meaning(setting.name, value())}` : `Set ${setting.name}`),
    fields: [field(`New value of ${setting.name}`, input, means), back && h('label', back, ' the default again')],
    wants: () => (value() === setting.value ? null : { method: 'PATCH', path: topicPath(about.name), body: { id: about.id, configs: { [setting.name]: value() }, seen: { [setting.name]: setting.value } } }),
    // Show another user's concurrent change before overwriting it.
    outdated: () => page.set({ change: setting.name }),
    done: () => {
      say(`${setting.name} is changed.`)
      page.set({ change: null })
    },
  })
  queueMicrotask(() => input.focus())
  return form
}

function growing(page, about) {
  const input = h('input', { type: 'number', min: about.partitions + 1, value: about.partitions + 1 })
  queueMicrotask(() => input.focus())
  return deed({
    label: () => `Grow to ${input.value} partitions`,
    fields: [field('Partitions', input, 'Partitions cannot be removed, and adding them changes which partition a key maps to.')],
    wants: () => input.valueAsNumber > about.partitions && { method: 'PATCH', path: topicPath(about.name), body: { id: about.id, partitions: input.valueAsNumber } },
    done: () => {
      say(`${about.name} has ${input.value} partitions.`)
      page.set({ change: null })
    },
  })
}

async function produce(page, about, frame) {
  if (!session.state.may_change) return frame(refused())
  const key = h('input', { autocomplete: 'off', spellcheck: 'false', placeholder: 'none' })
  const value = h('textarea', { rows: 8, spellcheck: 'false' })
  const nothing = h('input', { type: 'checkbox' })
  const headers = h('textarea', { rows: 2, spellcheck: 'false', placeholder: 'name=value, one a line' })
  const partition = h('select', h('option', { value: '' }, 'by key'), Array.from({ length: Math.min(about.partitions, 1000) }, (_, index) => h('option', { value: index }, index)))
  const said = h('div')
  const named = () => Object.fromEntries(headers.value.split('\n').filter(line => line.trim()).map(line => {
    const [name, ...rest] = line.split('=')
    return [name.trim(), rest.join('=')]
  }))
  const form = deed({
    label: () => `Produce to ${about.name}`,
    fields: [field('Key', key), field('Value', value), h('label', nothing, ' no value: deletes its key where a topic is compacted'), h('div.side', field('Headers', headers), field('Partition', partition))],
    wants: () => ({ method: 'POST', path: topicPath(about.name, 'records'), body: { partition: partition.value === '' ? null : Number(partition.value), key: key.value === '' ? null : key.value, value: nothing.checked ? null : value.value, headers: named() } }),
    done: ({ partition: where, offset }) => {
      const place = `${where}:${offset}`
      // A topic with delays returns a ticket, which is not the offset of the delivered record.
      const delays = about.configs.some(({ name, value }) => name === 'delivery.delay.max.ms' && Number(value) > 0)
      said.replaceChildren(delays ? notice('good', `Stored as ticket ${offset} of partition ${where}. The record appears when it is due.`) : notice('good', `Stored as offset ${offset} of partition ${where}.`, h('a.button', { href: at(topicPath(about.name), { at: place }) }, 'Show it')))
      form.requestChange()
    },
  })
  form.requestChange = () => form.dispatchEvent(new Event('input'))
  frame(h('section.narrow', h('h2', 'Produce a record'), form, said))
  value.focus()
}

async function remove(page, about, frame) {
  if (!session.state.may_change) return frame(refused())
  const [{ partitions: rows, total }, now] = await Promise.all([get(at(topicPath(about.name, 'partitions'), { limit: 500 }), page.signal), get(topicPath(about.name), page.signal)])
  const known = rows.filter(row => row.high_watermark !== null && row.high_watermark !== undefined)
  const held = known.reduce((sum, row) => sum + BigInt(row.high_watermark) - BigInt(row.log_start), 0n)
  const typed = h('input', { autocomplete: 'off', spellcheck: 'false', onkeydown: event => event.key === 'Enter' && event.preventDefault() })
  const form = deed({
    danger: true,
    label: () => `Delete ${about.name} permanently`,
    fields: [field(`Type the topic\u2019s name`, typed)],
    wants: () => typed.value === about.name && { method: 'DELETE', path: topicPath(about.name), body: { id: about.id, name: typed.value } },
    done: () => {
      say(`${about.name} is deleted.`)
      return go('topics')
    },
  })
  frame(h('section.narrow',
    h('h2', 'Delete ', strange(about.name)),
    h('p', 'All its records are deleted permanently.'),
    facts([
      ['Records', `${known.length < total ? 'at least ' : ''}${whole(held)}`],
      ['Size', now.bytes === null ? 'not known' : bytes(now.bytes)],
      ['Written now', now.in_bytes > 0 ? h('b.bad', `${bytes(now.in_bytes)}/s`) : 'no'],
      ['Read by', now.groups.length ? now.groups.slice(0, 10).map((group, index) => [index > 0 && ', ', h('a', { href: at('group', { id: group }) }, strange(group))]) : 'no group'],
    ]),
    form))
  typed.focus()
}

