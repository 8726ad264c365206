// Consumer groups and their lag.

import { at, get, send, topicPath } from './api.js'
import { h, settled } from './dom.js'
import { count, forField, fromField, hover, lasting, many, moment, whole, zone } from './format.js'
import { notRead } from './overview.js'
import { briefly } from './records.js'
import { go, say } from './router.js'
import { actions, partly, refused, session } from './session.js'
import { bar, command, empty, field, groupsHead, missing, naming, notice, state, strange, table } from './parts.js'

const EVERY_MS = 5000
const A_PAGE = 100
/** Partitions that keep up are collapsed if a group has more than this many. */
const FOLD = 8
const WELL = ['keeps up', 'idle']

const verdict = ({ verdict: name, unread_partitions: unread }) => (unread && name === 'never read' ? state(name, notRead(unread)) : [state(name), unread > 0 && h('small.tag', notRead(unread))])
const late = row => (row.verdict === 'never read' ? '–' : row.behind_ms > 0 ? lasting(row.behind_ms) : '')

export async function groups(page) {
  let input = null
  const look = async () => {
    const { match = '', after } = Object.fromEntries(page.query)
    page.source = at('groups', { match, after, limit: A_PAGE })
    const answer = await get(page.source, page.signal)
    if (match !== (page.query.get('match') ?? '')) return
    input ??= Object.assign(h('input', {
      type: 'search', value: match, placeholder: 'Filter by name', 'aria-label': 'Filter by name', autocomplete: 'off', spellcheck: 'false',
      oninput: settled(150, async () => {
        page.set({ match: input.value.trim() || null, after: null }, { quietly: true })
        await look().catch(error => { if (!page.signal.aborted) throw error })
      }),
    }), { kept: true })
    const worst = Math.max(...answer.groups.map(row => row.behind_ms ?? 0), 1)
    page.show('Groups',
      groupsHead('groups', h('span.soft', many(answer.total, 'group')), input),
      missing(answer),
      answer.groups.length === 0
        ? match ? empty(h('span', 'No group has ', h('code', strange(match)), ' in its name.')) : empty('No groups. One appears when a consumer joins it or commits an offset:', command('millctl consume TOPIC --group audit'))
        : table({
          label: 'Groups', rows: answer.groups, key: row => row.group, href: row => at('group', { id: row.group }),
          columns: [
            { label: 'Group', wide: true, cell: row => [strange(row.group), row.type === 'share' && h('small.tag', 'queue')] },
            { label: 'Lag (time)', num: true, cell: late },
            { label: '', cell: row => row.behind_ms > 0 && !WELL.includes(row.verdict) && bar(row.behind_ms / worst, 'f1') },
            { label: 'Lag (records)', num: true, cell: row => (row.lag === null ? '' : count(Number(row.lag))) },
            { label: 'Status', cell: verdict },
            { label: 'Members', minor: true, num: true, cell: row => whole(row.members) },
            { label: 'State', minor: true, cell: row => h('span.soft', row.state) },
          ],
        }),
      partly(),
      (after || answer.next) && h('div.pages', after && h('a.button', { href: at('groups', { match }) }, 'First'), answer.next && h('a.button', { href: at('groups', { match, after: answer.next }) }, `Next ${A_PAGE}`)))
  }
  await page.live(EVERY_MS, look)
}

export async function group(page) {
  const id = page.query.get('id') ?? ''
  const act = page.query.get('do')
  await session.known
  page.source = at('group', { id })
  const head = (about, ...more) => h('div.head', h('h1', strange(id)), h('span.soft', `${many(about.members.length, 'member')} · ${about.state}${about.type ? ` · ${about.type === 'classic' ? 'classic protocol' : about.type === 'consumer' ? 'broker-driven protocol' : `${about.type} protocol`}` : ''}${about.assignor ? ` · ${about.assignor}` : ''}`), more)
  if (act === 'reset') return reset(page, id, head)
  if (act === 'delete') return remove(page, id, head)
  let all = false
  const look = async () => {
    const about = await get(page.source, page.signal)
    if (about.type === 'share') return void go(at('queue', { id }), { quietly: true })
    const rank = row => (WELL.includes(row.verdict) ? 1 : 0)
    const rows = about.offsets.toSorted((a, b) => rank(a) - rank(b) || (b.behind_ms ?? 0) - (a.behind_ms ?? 0) || Number(b.lag ?? 0) - Number(a.lag ?? 0))
    const unwell = rows.filter(row => !WELL.includes(row.verdict))
    const shown = all || rows.length - unwell.length <= FOLD ? rows : rows.slice(0, Math.max(unwell.length, FOLD))
    const worst = Math.max(...rows.map(row => row.behind_ms ?? 0), 1)
    const topics = new Set(rows.map(row => row.topic))
    page.show(id,
      head(about, actions(
        h('a.button', { href: at('group', { id, do: 'reset' }) }, 'Reset offsets'),
        h('a.button', { href: at('group', { id, do: 'delete' }) }, 'Delete'))),
      missing(about),
      about.sentence && h('p.sentence', h('bdi', about.sentence), rows.some(row => row.verdict === 'blocked') && [' ', h('a.button.small', { href: 'transactions' }, 'View transactions')]),
      rows.length === 0 ? empty('The group has no committed offsets.') : table({
        label: 'Partitions', rows: shown, key: row => `${row.topic}/${row.partition}`, href: row => at(topicPath(row.topic), { partition: row.partition, from: row.committed === null ? 'oldest' : `${row.partition}:${row.committed}` }),
        columns: [
          { label: 'Topic', wide: topics.size > 1, cell: row => strange(row.topic) },
          { label: 'Partition', num: true, cell: row => row.partition },
          { label: 'Status', cell: verdict },
          { label: 'Lag (time)', num: true, cell: late },
          { label: '', cell: row => row.behind_ms > 0 && !WELL.includes(row.verdict) && bar(row.behind_ms / worst, 'f1') },
          { label: 'Lag (records)', num: true, cell: row => (row.lag === null || row.lag === undefined ? '' : whole(row.lag)) },
          { label: 'Committed', minor: true, num: true, cell: row => (row.committed === null ? h('span.soft', 'none') : whole(row.committed)) },
          { label: 'End offset', minor: true, num: true, cell: row => whole(row.high_watermark ?? '') },
          { label: 'Consumer', cell: row => (row.member ? [strange(about.members.find(each => each.member === row.member)?.client_id || row.member, 40), ' ', h('span.soft', strange(row.host ?? '', 60))] : h('span.soft', 'none')) },
        ],
      }),
      shown.length < rows.length && h('p', `${many(rows.length - shown.length, 'more partition')} keep up. `, h('button.small', { onclick: () => { all = true; page.attempt(look) } }, 'Show')),
      about.members.length > 0 && h('section', h('h2', 'Members'), table({
        label: 'Members', rows: about.members, key: row => row.member,
        columns: [
          { label: 'Client', cell: row => strange(row.client_id || '–', 80) },
          { label: 'Host', cell: row => strange(row.host ?? '', 80) },
          { label: 'Partitions', num: true, cell: row => whole(Object.values(row.partitions).flat().length) },
          { label: 'Member', wide: true, cell: row => h('span.soft.mono', strange(row.instance_id ?? row.member, 80)) },
        ],
      })),
      command(naming('millctl group describe', id)))
  }
  await page.live(EVERY_MS, look)
}

/**
 * Previews an offset reset with the next record of each partition, then applies exactly that
 * plan.
 */
async function reset(page, id, head) {
  const about = await get(page.source, page.signal)
  if (!session.state.may_change) return page.show(`${id}, reset`, head(about), refused())
  const topics = [...new Set(about.offsets.map(row => row.topic))]
  if (topics.length === 0) return page.show(`${id}, reset`, head(about), empty('The group has no committed offsets to reset.'))
  const choice = (name, label, value, more) => h('label', h('input', { type: 'radio', name, value, checked: value === 'earliest' }), ` ${label}`, more)
  const time = h('input', { type: 'datetime-local', step: 1, value: forField(Date.now() - 3600_000), 'aria-label': `Time, ${zone.name()}` })
  const offset = h('input.short', { inputmode: 'numeric', placeholder: 'offset', 'aria-label': 'Offset' })
  const topic = h('select', topics.map(name => h('option', { value: name }, seen_(name))))
  const partitions = h('input', { placeholder: 'all', autocomplete: 'off' })
  const plan = h('div', { 'aria-live': 'polite' })
  let wanted = 0
  const to = () => {
    const value = form.querySelector('input[type=radio]:checked').value
    return value === 'time' ? `@${fromField(time.value)}` : value === 'offset' ? offset.value.replace(/[,\s]/g, '') : value
  }
  const look = async () => {
    const mine = ++wanted
    const where = to()
    if (where === '' || where === '@NaN') return plan.replaceChildren()
    const body = { topic: topic.value, partitions: partitions.value.trim() ? partitions.value.split(/[\s,]+/).filter(Boolean).map(Number) : null, to: where }
    const path = at('group/reset', { id })
    try {
      const answer = await send('POST', `${path}&plan`, body, page.signal)
      if (mine === wanted) plan.replaceChildren(planned(answer, path, body))
    } catch (error) {
      if (mine === wanted && !page.signal.aborted) plan.replaceChildren(notice('warn', error.message, error.hint, error.again && h('button', { onclick: look }, 'Try again')))
    }
  }
  const planned = (answer, path, body) => {
    const waits = answer.members ?? about.members.length
    const button = h('button.primary', {
      disabled: waits > 0,
      onclick: async () => {
        button.disabled = true
        try {
          await send('POST', path, { ...body, plan: answer.plan })
          say(`${many(answer.rows.length, 'partition')} of ${id} reset.`)
          await go(at('group', { id }))
        } catch (error) {
          plan.prepend(notice('bad', error.message, error.hint, h('button', { onclick: look }, 'New plan')))
        }
      },
    }, `Reset ${many(answer.rows.length, 'partition')} of ${id}`)
    return h('section', h('h2', 'What would change'),
      table({
        label: 'What would change', rows: answer.rows, key: row => `${row.topic}/${row.partition}`,
        columns: [
          { label: 'Partition', id: true, num: true, cell: row => row.partition },
          { label: 'From', num: true, cell: row => (row.from === null ? 'none' : whole(row.from)) },
          { label: 'To', num: true, cell: row => h('b', whole(row.to)) },
          { label: 'Reads next', wide: true, mono: true, cell: row => (row.next ? h('div.line', { title: hover(row.next.timestamp) }, h('span.soft', moment(row.next.timestamp), ' '), briefly(row.next, 'key', 40), ' ', briefly(row.next, 'value', 200)) : h('span.soft', 'what comes next')) },
        ],
      }),
      waits > 0 && notice('warn', `Stop its ${many(waits, 'member')} first: they would overwrite the new offsets.`, h('button', { onclick: () => go(location.href) }, 'Reload')),
      answer.command && command(answer.command),
      h('div.buttons', button))
  }
  const soon = settled(250, look)
  // Disable the outdated plan so that it cannot be applied.
  const outdated = () => {
    wanted += 1
    for (const button of plan.querySelectorAll('button')) button.disabled = true
    soon()
  }
  const form = h('form.deed', { onsubmit: event => event.preventDefault(), oninput: outdated },
    h('div.side', field('Topic', topic), field('Partitions', partitions)),
    h('fieldset', h('legend', 'Read next'), choice('to', 'the earliest offset', 'earliest'), choice('to', 'the latest offset', 'latest'), choice('to', 'from a time ', 'time', time), choice('to', 'from an offset ', 'offset', offset)))
  for (const [input, value] of [[time, 'time'], [offset, 'offset']]) input.addEventListener('focus', () => {
    form.querySelector(`input[value=${value}]`).checked = true
    outdated()
  })
  form.kept = true
  plan.kept = true
  page.keys.Escape = () => go(at('group', { id }))
  page.show(`${id}, reset`, head(about), h('h2', 'Reset offsets'), form, plan)
  await look()
}

const seen_ = name => (name.length > 80 ? `${name.slice(0, 80)}…` : name)

async function remove(page, id, head) {
  const about = await get(page.source, page.signal)
  const title = `${id}, delete`
  if (!session.state.may_change) return page.show(title, head(about), refused())
  const typed = h('input', { autocomplete: 'off', spellcheck: 'false', oninput: () => { button.disabled = typed.value !== id || about.members.length > 0 } })
  const says = h('div')
  const button = h('button.danger', {
    disabled: true,
    onclick: async () => {
      try {
        await send('DELETE', at('group', { id }))
        say(`${id} is deleted.`)
        await go('groups')
      } catch (error) {
        says.replaceChildren(notice('bad', error.message, error.hint))
      }
    },
  }, 'Delete ', strange(id, 60))
  const form = h('section.narrow', h('h2', 'Delete the group'), h('p', about.type === 'share' ? 'This deletes its start offsets, acknowledgements and delivery counts.' : `This deletes its committed offsets for ${many(about.offsets.filter(row => row.committed !== null).length, 'partition')}. Consumers that use this group id later start without offsets.`),
    about.members.length > 0 ? notice('warn', `Stop its ${many(about.members.length, 'member')} first.`) : [field('Type the group\u2019s name', typed)], says, command(naming('millctl group delete', id)), h('div.buttons', button))
  form.kept = true
  page.show(title, head(about), form)
}
