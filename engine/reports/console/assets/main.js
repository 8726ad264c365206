// The application shell: routes, search field, keyboard shortcuts, time zone and session.

import { Refusal, root } from './api.js'
import { copy, h, render } from './dom.js'
import { memory, zone } from './format.js'
import { again, go, say, shown, start } from './router.js'
import { finder } from './find.js'
import { overview } from './overview.js'
import { createTopic, topics } from './topics.js'
import { topic } from './topic.js'
import { group, groups } from './groups.js'
import { latency } from './latency.js'
import { access } from './access.js'
import { brokers } from './brokers.js'
import { login, session } from './session.js'

/** A screen whose script is loaded on first use, which keeps the first page small. */
const lazy = (file, name) => async page => {
  const module = await import(file).catch(() => {
    throw new Refusal(0, { message: 'This page could not be loaded.', hint: 'Reload it when the broker is reachable.' })
  })
  if (!page.signal.aborted) await module[name](page)
}

const SCREENS = [
  [/^$/, overview],
  [/^topics$/, topics],
  [/^create-topic$/, createTopic],
  [/^topics\/([^/]+)(?:\/(partitions|groups|settings|produce|delete))?$/, topic],
  [/^groups$/, groups],
  [/^group$/, group],
  [/^queues?$/, lazy('./queues.js', 'queues')],
  [/^latency\/history$/, lazy('./history.js', 'latencyHistory')],
  [/^latency\/shards$/, lazy('./shards.js', 'shardLoad')],
  [/^latency$/, latency],
  [/^doctor$/, lazy('./doctor.js', 'doctor')],
  [/^brokers$/, brokers],
  [/^access$/, access],
  [/^clients$/, lazy('./clients.js', 'clients')],
  [/^settings$/, lazy('./settings.js', 'settings')],
  [/^connectors$/, lazy('./connectors.js', 'connectors')],
  [/^mirrors$/, lazy('./mirrors.js', 'mirrors')],
  [/^disks$/, lazy('./disks.js', 'disks')],
  [/^transactions$/, lazy('./transactions.js', 'transactions')],
  [/^login$/, login],
]
const content = document.getElementById('content')

document.addEventListener('click', event => {
  const link = event.target.closest?.('a[href]')
  if (event.defaultPrevented || event.button !== 0 || event.ctrlKey || event.metaKey || event.shiftKey || event.altKey) return
  if (link) {
    if (link.getAttribute('href').startsWith('#')) {
      event.preventDefault()
      content.focus()
    } else if (!link.target && !link.hasAttribute('download') && link.href.startsWith(root.href)) {
      event.preventDefault()
      go(link.href)
    }
    return
  }
  // A click anywhere in a row follows its link, unless text is selected.
  const row = event.target.closest?.('tr.leads')
  if (row && !event.target.closest('button, input, select, label') && getSelection().isCollapsed) row.querySelector('a[href]')?.click()
})

const KEYS = [
  ['/', 'find a topic, a group, a record, a time'],
  ['j  k', 'next row, row before'],
  ['Enter', 'open the row'],
  ['Esc', 'close, stop, back'],
  ['g o', 'overview'],
  ['g t', 'topics'],
  ['g g', 'groups'],
  ['g l', 'latency'],
  ['g b', 'brokers'],
  ['f', 'follow new records'],
  ['z', 'local time or UTC'],
  ['y', 'copy the address of this view'],
  ['?', 'these keys'],
]
const SCREEN_KEYS = { o: './', t: 'topics', g: 'groups', l: 'latency', b: 'brokers' }
let leader = 0

document.addEventListener('keydown', event => {
  const typing = event.target.closest?.('input, textarea, select, [contenteditable]')
  if (event.ctrlKey || event.metaKey || event.altKey || event.isComposing) return
  if (event.key === 'Escape') {
    if (document.querySelector('dialog[open]')) return
    if (typing) typing.blur()
    else shown.keys?.Escape?.()
    return
  }
  if (typing || memory.get('keys') === 'off') return
  const act = () => {
    if (Date.now() - leader < 1500 && event.key in SCREEN_KEYS) {
      leader = 0
      return go(SCREEN_KEYS[event.key])
    }
    leader = 0
    const own = shown.keys?.[event.key]
    if (own) return own()
    switch (event.key) {
      case '/': return document.getElementById('find').focus()
      case 'g': leader = Date.now(); return
      case 'j': return step(1)
      case 'k': return step(-1)
      case 'z': return turnZone()
      case 'y': return copyAddress()
      case '?': return help()
      default: return false
    }
  }
  if (act() !== false) event.preventDefault()
})

/** Moves the focus among the rows of the page. */
function step(by) {
  const rows = [...content.querySelectorAll('tr.leads a[href]:first-of-type')].filter((link, index, all) => all.findIndex(other => other.closest('tr') === link.closest('tr')) === index)
  const now = rows.findIndex(link => link.closest('tr').contains(document.activeElement))
  const next = rows[Math.max(0, Math.min(rows.length - 1, now + by))]
  next?.focus()
  next?.closest('tr').scrollIntoView({ block: 'nearest' })
}

function turnZone() {
  zone.turn()
  nameZone()
  again()
}

async function copyAddress() {
  await copy(location.href).then(() => say('The address is copied.'), () => say(location.href))
}

function help() {
  const dialog = document.getElementById('keys')
  const on = memory.get('keys') !== 'off'
  render(dialog,
    h('h2', 'Keys'),
    h('dl.keys', KEYS.map(([keys, does]) => [h('dt', keys.split(/ +/).map(key => h('kbd', key))), h('dd', does)])),
    h('label', h('input', { type: 'checkbox', checked: on, onchange: event => memory.set('keys', event.target.checked ? 'on' : 'off') }), ' Enable shortcuts'),
    h('button', { onclick: () => dialog.close() }, 'Close'))
  if (!dialog.open) dialog.showModal()
}

function nameZone() {
  document.getElementById('zone').textContent = zone.name()
}

for (const link of document.querySelectorAll('body > header a, #raw')) link.href = link.href // Absolute URLs do not depend on `<base>`.
nameZone()
document.getElementById('zone').addEventListener('click', turnZone)
document.getElementById('help').addEventListener('click', help)
finder(document.getElementById('find'), document.getElementById('found'), () => shown)
session.watch()
start(SCREENS)
