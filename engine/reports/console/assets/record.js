// The detail view of a record: its value as a tree, text or bytes, and the groups that have read
// it.

import { address, at, piece, root, topicPath } from './api.js'
import { recognise } from './decode.js'
import { copies, h, seen, theirs } from './dom.js'
import { ago, bytes, clockMs, day, hover, plurals, today, zone } from './format.js'
import { brief, briefly } from './records.js'
import { facts, naming, notice, state } from './parts.js'

/** The number of bytes of text to load at once. Larger chunks slow browsers down. */
const AT_ONCE = 256 * 1024
const BYTES_AT_ONCE = 2048
const ITEMS_AT_ONCE = 100
/** Tree nodes with more items are initially collapsed. */
const OPEN_ITEMS = 30

/**
 * Renders the open record. `to(place)` opens another record, and `filter(term)` adds a search
 * term.
 */
export function opened(about, record, { close, to, filter }) {
  const what = recognise(record)
  const file = `${topicPath(about.name, 'records')}/${record.partition}/${record.offset}/value`
  const views = [what.tree && ['Tree', () => tree(what.tree, 'value', filter)], what.text !== null && ['Text', () => (record.value_schema ? h('pre', seen(what.text)) : textual(what.text, record, file))], what.text !== '' && what.name !== 'null' && ['Hex', () => hex(what.bytes())]].filter(Boolean)
  const body = h('div.body')
  const tabs = views.map(([name, view]) => h('button.small', {
    type: 'button', onclick: event => {
      for (const tab of tabs) tab.setAttribute('aria-pressed', String(tab === event.currentTarget))
      body.replaceChildren(view())
    },
  }, name))
  if (tabs.length > 0) {
    tabs[0].setAttribute('aria-pressed', 'true')
    body.replaceChildren(views[0][1]())
  } else body.replaceChildren(h('p.soft', what.name === 'null' ? 'null: deletes its key where the topic is compacted' : 'empty'))
  const link = () => new URL(at(topicPath(about.name), { from: `${record.partition}:${record.offset}`, at: `${record.partition}:${record.offset}` }), root).href
  const consume = naming('millctl consume', about.name, ` --partition ${record.partition} --from ${record.offset} --count 1`)
  const beside = (offset, label) => h('button.small', { type: 'button', disabled: offset === null || offset === undefined, onclick: () => to(`${record.partition}:${offset}`) }, label)
  return [
    h('div.title',
      h('h2', `${record.partition} @ ${record.offset}`), h('span.soft', { title: hover(record.timestamp) }, `${today(record.timestamp) ? '' : `${day(record.timestamp)} `}${clockMs(record.timestamp)} ${zone.name(record.timestamp)}, ${ago(record.timestamp)}`),
      h('span.buttons', beside(record.previous, 'Before'), beside(record.next, 'After'), h('button.small', { type: 'button', onclick: close, title: 'Esc' }, 'Close'))),
    facts([
      ['Key', record.key === null && !record.key_hex ? h('i.soft', 'null') : h('span.mono', briefly(record, 'key', 1000), !record.key_schema && typeof record.key === 'string' && record.key !== '' && filtering('key', record.key, filter))],
      ['Value', [what.name, record.value_bytes !== null && record.value_bytes !== undefined && `, ${bytes(record.value_bytes)}`]],
      record.compression && record.compression !== 'none' && ['Compressed', record.compression],
      record.transactional && ['Written', 'in a transaction'],
    ]),
    record.key_schema?.error && notice('plain', `The key was not decoded with schema ${record.key_schema.id}: ${record.key_schema.error}.`),
    what.why && notice('plain', what.why),
    record.headers.length > 0 && h('div.headers', h('h3', 'Headers'), h('dl.mono', record.headers.map(header => h('div', h('dt', theirs(header.name)), h('dd', brief(header.value, header.value_hex, 1000)))))),
    h('div.views', tabs, h('span.buttons', copies('Copy link', link), copies('Copy millctl', () => consume, { title: consume }), h('a.button.small', { href: address(file), download: `${about.name}-${record.partition}-${record.offset}` }, 'Save'))),
    body,
    record.read_by?.length > 0 && h('div.readers', h('h3', 'Read by'), record.read_by.map(({ group, has_read: has }) => h('a', { href: at('group', { id: group }) }, state(has ? 'fine' : 'behind', ''), theirs(group), !has && ': not yet'))),
  ].filter(Boolean)
}

/** Builds a query term, quoting the value if necessary. */
const term = (path, text) => (/^[\w.@+-]+$/.test(text) ? `${path}${path === 'key' ? ':' : '='}${text}` : `${path}${path === 'key' ? ':' : '='}"${text.replace(/["\\]/g, '\\$&')}"`)
const filtering = (path, text, filter) => text.length <= 200 && h('button.small.hint', { type: 'button', title: `Search for ${term(path, text)}`, onclick: () => filter(term(path, text)) }, '= filter')

function tree(node, path, filter) {
  const shown = (item, within) => {
    const here = node_ => {
      if (node_.kind === 'object' || node_.kind === 'array') return null
      return h('span', { class: `v-${node_.kind}` }, node_.kind === 'string' ? theirs(node_.text, 2000) : node_.text)
    }
    const name = h('span.name', theirs(item.name), ':')
    const its = within === null ? null : /^[A-Za-z_][\w-]*$/.test(item.name) ? `${within}.${item.name}` : /^\d+$/.test(item.name) ? `${within}[${item.name}]` : null
    const leaf = here(item.value)
    if (leaf) return h('li', name, ' ', leaf, its && item.value.kind !== 'bytes' && filtering(its, item.value.text, filter))
    const { items, kind } = item.value
    if (items.length === 0) return h('li', name, ' ', h('span.soft', kind === 'array' ? '[]' : '{}'))
    const part = h('details', { open: items.length <= OPEN_ITEMS, ontoggle: () => part.open && part.children.length === 1 && part.append(branch(items, its)) },
      h('summary', name, ' ', h('span.soft', plurals(items.length, kind === 'array' ? 'item' : 'field'))))
    if (part.open) part.append(branch(items, its))
    return h('li', part)
  }
  const branch = (items, within) => {
    const list = h('ul')
    const add = from => {
      list.append(...items.slice(from, from + ITEMS_AT_ONCE).map(item => shown(item, within)))
      const rest = items.length - from - ITEMS_AT_ONCE
      if (rest > 0) {
        const more = h('li', h('button.small', { type: 'button', onclick: () => { more.remove(); add(from + ITEMS_AT_ONCE) } }, `${rest} more`))
        list.append(more)
      }
    }
    add(0)
    return list
  }
  return h('div.tree', node.items.length === 0 ? h('p.soft', node.kind === 'array' ? '[]' : '{}') : branch(node.items, path), node.cut && h('p.soft', 'Cut here: the value goes on.'))
}

/** Renders the text that the broker has sent, and loads the rest in chunks. */
function textual(text, record, file) {
  const box = h('div', h('pre', seen(text)))
  let from = record.value_cut ? new TextEncoder().encode(text).length : record.value_bytes
  // A chunk may end in the middle of a character.
  const decoder = new TextDecoder()
  const rest = () => {
    if (from >= record.value_bytes) return
    const more = h('button.small', {
      type: 'button',
      onclick: async () => {
        more.disabled = true
        try {
          const next = await piece(file, from, AT_ONCE)
          from += next.length
          more.replaceWith(h('pre', seen(decoder.decode(next, { stream: true }))))
          rest()
        } catch (error) {
          more.replaceWith(notice('warn', error.message, error.hint))
        }
      },
    }, `${bytes(record.value_bytes - from)} more`)
    box.append(more)
  }
  rest()
  return box
}

function hex(data) {
  const box = h('div')
  const add = from => {
    const lines = []
    for (let at_ = from; at_ < Math.min(data.length, from + BYTES_AT_ONCE); at_ += 16) {
      const row = data.subarray(at_, at_ + 16)
      const pairs = Array.from(row, byte => byte.toString(16).padStart(2, '0'))
      const letters = Array.from(row, byte => (byte > 31 && byte < 127 ? String.fromCharCode(byte) : '·')).join('')
      lines.push(`${at_.toString(16).padStart(6, '0')}  ${`${pairs.slice(0, 8).join(' ')}  ${pairs.slice(8).join(' ')}`.padEnd(49)} ${letters}`)
    }
    box.append(h('pre.bytes', lines.join('\n')))
    if (from + BYTES_AT_ONCE < data.length) {
      const more = h('button.small', { type: 'button', onclick: () => { more.remove(); add(from + BYTES_AT_ONCE) } }, `${bytes(data.length - from - BYTES_AT_ONCE)} more`)
      box.append(more)
    }
  }
  add(0)
  return box
}

