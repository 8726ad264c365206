// Components shared by several pages.

import { copies, h, prose, theirs } from './dom.js'
import { send, sentence } from './api.js'
import { plurals } from './format.js'

/** Renders a message with optional actions. `kind` is `good`, `warn`, `bad` or `plain`. */
export function notice(kind, text, ...more) {
  return h('div.notice', { class: kind, role: kind === 'bad' ? 'alert' : 'status' }, h('div', h('p', typeof text === 'string' ? prose(text) : text), more.filter(each => typeof each === 'string' && each).map(each => h('p.soft', prose(each)))), more.filter(each => each instanceof Node))
}

const CLUSTER_PAGES = { brokers: 'Brokers', settings: 'Settings', disks: 'Disks', clients: 'Clients', connectors: 'Connectors', mirrors: 'Mirrors', transactions: 'Transactions', access: 'Users and ACLs' }

/** Returns a function that renders the heading and tabs of related pages. */
const tabbedHead = (label, pages) => (current, ...more) => h('div.head', h('h1', pages[current]),
  h('nav.tabs', { 'aria-label': label }, Object.entries(pages).map(([href, name]) => h('a', { href, 'aria-current': href === current && 'page' }, name))), more)

export const clusterHead = tabbedHead('Cluster', CLUSTER_PAGES)
export const groupsHead = tabbedHead('Groups and queues', { groups: 'Groups', queues: 'Queues' })

/** Renders an empty state with an explanation. */
export const empty = (text, ...more) => h('div.empty', h('p', text), more)

const STATES = {
  good: ['fine', 'online', 'active', 'Stable', 'keeps up', 'stable', 'RUNNING'],
  bad: ['leaderless', 'damaged', 'under-min-isr', 'stuck', 'falling back', 'dead', 'unreachable', 'offline', 'full', 'hung', 'failed', 'failing', 'stalled', 'FAILED'],
  warn: ['under-replicated', 'behind', 'blocked', 'slow', 'cordoned', 'fenced', 'PreparingRebalance', 'CompletingRebalance', 'draining', 'starting', 'Assigning', 'Reconciling', 'NotReady', 'UNASSIGNED', 'RESTARTING'],
}
const kinds = new Map(Object.entries(STATES).flatMap(([kind, names]) => names.map(name => [name, kind])))

// Kafka's names for the states, so that users can search its documentation.
const WORDS = { 'under-min-isr': 'under min ISR', 'under-replicated': 'under-replicated', leaderless: 'no leader', blocked: 'waits for a transaction', 'never read': 'not read yet', behind: 'lagging', 'falling back': 'lag growing' }

/** Renders a state as a word and a colour, never as a colour alone. */
export const state = (name, text = WORDS[name] ?? name) => h('span.state', { class: kinds.get(name) ?? 'plain', title: name in WORDS ? name : null }, String(text))

/**
 * Renders a table. A column has `label` and `cell(row)`, and optionally `num` (right-aligned),
 * `minor` (hidden on phones), `id` (a number that is labelled on phones), `sort` (the key for
 * `aria-sort` and the URL) and `wide` (takes the remaining width). `href(row)` adds a link to
 * the first cell of each row.
 */
export function table({ label, columns, rows, key, href, sort = null, sorts = null, chosen = null }) {
  const head = columns.map(column => {
    const sorted = column.sort && column.sort === sort
    // An empty cell must not be a header.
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
  // A wide table without links can be scrolled by keyboard only if it takes the focus itself.
  return h('div.table', { tabindex: href ? null : 0 }, h('table', { 'aria-label': label }, h('thead', h('tr', head)), h('tbody', body)))
}

/** Renders a row of names and values, omitting null entries. */
export const facts = pairs => h('dl.facts', pairs.filter(Boolean).map(([name, value, more]) => h('div', { key: name, title: more }, h('dt', name), h('dd', value))))

/** Renders a bar that shows a fraction. */
export const bar = (part, kind = 'f0') => h('span.bar', { 'aria-hidden': 'true' }, h('span', { class: kind, style: { width: `${Math.max(0, Math.min(1, part)) * 100}%` } }))

/** Renders the equivalent command with a copy button. */
export function command(text) {
  return h('div.command', h('code', text), copies('Copy', () => text))
}

/** Quotes text for a shell if necessary. */
const shell = text => (/^[\w@%+=:,./-]+$/.test(text) ? text : `'${text.replace(/'/g, "'\\''")}'`)

/**
 * Builds a command for a named resource. A name that starts with a dash is placed where it
 * cannot be parsed as an option.
 */
export const naming = (words, name, options = '') => (name.startsWith('-') ? `${words}${options} -- ${shell(name)}` : `${words} ${shell(name)}${options}`)

/**
 * Lists the brokers that are missing from a response, grouped by reason. Unavailable members of
 * `brokers` are omitted because they are reported elsewhere.
 */
export function missing(answer, brokers = []) {
  const away = new Set(brokers.filter(({ answers }) => !answers).map(({ id }) => id))
  const lacks = answer.missing?.filter(({ broker }) => !away.has(broker)) ?? []
  if (lacks.length === 0) return null
  const reasons = [...Map.groupBy(lacks, ({ why }) => why)].map(([why, rows]) => {
    const ids = rows.map(({ broker }) => broker).filter(broker => broker !== null && broker !== undefined)
    const partitions = rows.reduce((sum, { partitions }) => sum + (partitions ?? 0), 0)
    const lost = partitions > 0 && plurals(partitions, 'partition')
    // The reason may already name the broker.
    if (ids.length === 1 && why.startsWith(`broker ${ids[0]} `)) return lost ? `${why} (${lost})` : why
    const who = [lost, ids.length > 0 && `${ids.length === 1 ? 'broker' : 'brokers'} ${ids.join(', ')}`].filter(Boolean)
    return who.length > 0 ? `${who.join(' of ')}: ${why}` : why
  })
  return notice('warn', `Some data is missing. ${reasons.map(sentence).join(' ')}`)
}

let fields = 0

/** Renders a field with a label and a hint. The hint may be a node that is updated later. */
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
 * Renders a form that changes the cluster. `wants()` returns `{ method, path, body }`, or null
 * while the input is incomplete. A dry run on the broker previews the result and the equivalent
 * command. `outdated()` reloads the resource if another user has changed it.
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
    // The response to an earlier dry run must not enable the button.
    asked += 1
    button.disabled = true
    clearTimeout(timer)
    timer = setTimeout(plan, 200)
  }
  const form = h('form.deed', {
    // `change` would fire as the focus moves to the button, and disable it during the click.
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
