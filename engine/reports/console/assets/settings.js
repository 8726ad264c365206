// The page of a broker's settings.

import { at, get } from './api.js'
import { h } from './dom.js'
import { clusterHead, empty, strange, table } from './parts.js'

const SOURCES = { dynamic_broker: 'dynamic, this broker', dynamic_default_broker: 'dynamic, all brokers', static_broker: 'static', default: 'default' }

function value(row) {
  if (row.sensitive) return h('span.soft', 'hidden')
  return row.value ? strange(row.value, row.value.length) : h('span.soft', row.value === null ? 'not set' : 'empty')
}

const section = (label, rows) => rows.length > 0 && h('section.wrapping', h('h2', label), table({
  label, rows, key: row => row.name,
  columns: [
    { label: 'Name', mono: true, cell: row => row.name },
    { label: 'Value', mono: true, cell: value },
    { label: 'Source', cell: row => SOURCES[row.source] },
    { label: 'Description', minor: true, cell: row => h('span.soft', row.documentation) },
  ],
}))

export async function settings(page) {
  page.source = at('settings', { broker: page.query.get('broker') })
  const answer = await get(page.source, page.signal)
  const list = h('div')
  const input = h('input', { type: 'search', placeholder: 'Filter by name', 'aria-label': 'Filter by name', autocomplete: 'off', spellcheck: 'false', oninput: draw })
  function draw() {
    const rows = answer.settings.filter(row => row.name.includes(input.value.trim().toLowerCase()))
    list.replaceChildren(rows.length === 0 ? empty('No setting matches.') : h('div',
      section('Configured', rows.filter(row => row.source !== 'default')),
      section('Defaults', rows.filter(row => row.source === 'default'))))
  }
  draw()
  const brokers = answer.brokers.map(broker => h('a', { href: at('settings', { broker }), 'aria-current': broker === answer.broker && 'page' }, `Broker ${broker}`))
  const body = h('div', { key: answer.broker }, h('div.head', input, h('nav.tabs', { 'aria-label': 'Broker' }, brokers)), list)
  body.kept = true
  page.show('Settings', clusterHead('settings'), body)
}
