// What several screens are made of.

import { copies, h, prose, theirs } from './dom.js'
import { send, sentence } from './api.js'
import { plurals } from './format.js'

/** A message with what can be done about it. `kind`: `good`, `warn`, `bad` or `plain`. */
export function notice(kind, text, ...more) {
  return h('div.notice', { class: kind, role: kind === 'bad' ? 'alert' : 'status' }, h('div', h('p', typeof text === 'string' ? prose(text) : text), more.filter(each => typeof each === 'string' && each).map(each => h('p.soft', prose(each)))), more.filter(each => each instanceof Node))
}

/** Nothing to show, and why. */
export const empty = (text, ...more) => h('div.empty', h('p', text), more)

const STATES = {
  good: ['fine', 'active', 'Stable', 'keeps up', 'stable'],
  bad: ['leaderless', 'damaged', 'under-min-isr', 'stuck', 'falling back', 'dead', 'unreachable', 'offline'],
  warn: ['under-replicated', 'behind', 'cordoned', 'fenced', 'PreparingRebalance', 'CompletingRebalance', 'draining', 'starting', 'Assigning', 'Reconciling'],
}
const kinds = new Map(Object.entries(STATES).flatMap(([kind, names]) => names.map(name => [name, kind])))

// What Kafka calls them is for those who search its documentation.
const WORDS = { 'under-min-isr': 'under min ISR', 'under-replicated': 'under-replicated', leaderless: 'no leader' }

/** A state: always a word, its colour beside. */
export const state = (name, text = WORDS[name] ?? name) => h('span.state', { class: kinds.get(name) ?? 'plain', title: name in WORDS ? name : null }, String(text))

/**
 * A table. A column has `label`, `cell(row)`, and may have `num` (figures, to the right), `minor` (not on a phone), `id` (a number that a phone names), `sort` (a name for `aria-sort`
 * and the address), `wide` (takes what is left). `href(row)` makes rows that lead somewhere: the first cell has the link.
 */
export function table({ label, columns, rows, key, href, sort = null, sorts = null, chosen = null }) {
  const head = columns.map(column => {
    const sorted = column.sort && column.sort === sort
    // A heading without words is none.
    return h(column.label === '' ? 'td' : 'th', { scope: column.label === '' ? null : 'col', class: `${column.num ? 'num' : ''} ${column.minor ? 'minor' : ''}`, 'aria-sort': sorted ? (column.num ? 'descending' : 'ascending') : null },
      column.sort ? h('a', { href: sorts(column.sort) }, column.label) : column.label)
  })
  const body = rows.map(row => {
    const target = href?.(row)
    return h('tr', { key: key(row), class: `${target ? 'leads' : ''} ${chosen?.(row) ? 'chosen' : ''}` },
      columns.map((column, index) => {
        const content = column.cell(row)
        const inside = index === 0 && target ? h('a', { href: target }, content) : content
        return h(index === 0 ? 'th' : 'td', { scope: index === 0 ? 'row' : null, class: [column.num && 'num', column.wide && 'wide', column.mono && 'mono', column.minor && 'minor', column.id && 'id'].filter(Boolean).join(' '), 'data-label': typeof column.label === 'string' ? column.label : '' }, inside)
      }))
  })
  return h('div.table', h('table', { 'aria-label': label }, h('thead', h('tr', head)), h('tbody', body)))
}

/** Names and values in a row. Nothing stands for what is null. */
export const facts = pairs => h('dl.facts', pairs.filter(Boolean).map(([name, value, more]) => h('div', { key: name, title: more }, h('dt', name), h('dd', value))))

/** A bar of so much of a whole. */
export const bar = (part, kind = 'f0') => h('span.bar', { 'aria-hidden': 'true' }, h('span', { class: kind, style: { width: `${Math.max(0, Math.min(1, part)) * 100}%` } }))

/** The command that does the same, to copy. */
export function command(text) {
  return h('div.command', h('code', text), copies('Copy', () => text))
}

/** As a shell takes it: quoted where it has to be. */
const shell = text => (/^[\w@%+=:,./-]+$/.test(text) ? text : `'${text.replace(/'/g, "'\\''")}'`)

/** A command about something with this name. One that begins with a dash stands where no option is expected. */
export const naming = (words, name, options = '') => (name.startsWith('-') ? `${words}${options} -- ${shell(name)}` : `${words} ${shell(name)}${options}`)

/** Answers that lack something say what: brokers with the same reason together. Of `brokers` those that are away are named elsewhere. */
export function missing(answer, brokers = []) {
  const away = new Set(brokers.filter(({ answers }) => !answers).map(({ id }) => id))
  const lacks = answer.missing?.filter(({ broker }) => !away.has(broker)) ?? []
  if (lacks.length === 0) return null
  const reasons = [...Map.groupBy(lacks, ({ why }) => why)].map(([why, rows]) => {
    const ids = rows.map(({ broker }) => broker).filter(broker => broker !== null && broker !== undefined)
    const partitions = rows.reduce((sum, { partitions }) => sum + (partitions ?? 0), 0)
    const lost = partitions > 0 && plurals(partitions, 'partition')
    // A reason may name its broker itself.
    if (ids.length === 1 && why.startsWith(`broker ${ids[0]} `)) return lost ? `${why} (${lost})` : why
    const who = [lost, ids.length > 0 && `${ids.length === 1 ? 'broker' : 'brokers'} ${ids.join(', ')}`].filter(Boolean)
    return who.length > 0 ? `${who.join(' of ')}: ${why}` : why
  })
  return notice('warn', `Some data is missing. ${reasons.map(sentence).join(' ')}`)
}

let fields = 0

/** A field with its label, and a hint that may be a node which changes. */
export function field(label, input, hint) {
  fields += 1
  input.id = `field-${fields}`
  const below = typeof hint === 'string' ? h('small', hint) : hint
  if (below) {
    below.id = `hint-${fields}`
    input.setAttribute('aria-describedby', below.id)
  }
  return h('div.field', h('label', { for: input.id }, label), input, below)
}

/**
 * A form for something that changes the cluster. `wants()` gives `{ method, path, body }`, or null while something is
 * missing. The broker's own plan says beforehand what it would answer, and which command does the same. `outdated()` shows anew what the
 * form is about, if another user has changed it.
 */
export function deed({ label, danger = false, fields, wants, done, outdated = null, ready = () => true }) {
  const again = error => error.status === 409 && outdated && h('button', { type: 'button', onclick: outdated }, 'Reload')
  const says = h('div.says')
  const button = h('button', { type: 'submit', class: danger ? 'danger' : 'primary' }, label())
  let asked = 0
  const plan = async () => {
    const mine = ++asked
    button.textContent = label()
    const wanted = wants()
    if (!wanted) {
      button.disabled = true
      says.replaceChildren()
      return
    }
    try {
      const answer = await send(wanted.method, `${wanted.path}${wanted.path.includes('?') ? '&' : '?'}plan`, wanted.body)
      if (mine !== asked) return
      says.replaceChildren(answer.command ? command(answer.command) : '')
      button.disabled = !ready()
    } catch (error) {
      if (mine !== asked) return
      says.replaceChildren(notice('warn', error.message, error.hint, again(error)))
      button.disabled = true
    }
  }
  let timer
  const soon = () => {
    button.disabled = true
    clearTimeout(timer)
    timer = setTimeout(plan, 200)
  }
  const form = h('form.deed', {
    // Not `change`: it comes as the field loses the focus to the button, which would be disabled under the finger.
    oninput: soon,
    onsubmit: async event => {
      event.preventDefault()
      if (button.disabled) return
      const wanted = wants()
      button.disabled = true
      asked += 1
      try {
        await done(await send(wanted.method, wanted.path, wanted.body))
      } catch (error) {
        says.replaceChildren(notice('bad', error.message, error.hint, again(error)))
        button.disabled = !error.again
      }
    },
  }, fields, says, h('div.buttons', button))
  form.kept = true
  plan()
  return form
}

export const strange = theirs
