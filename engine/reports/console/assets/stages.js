// The names, colours and page header that the latency pages share.

import { at, get } from './api.js'
import { h } from './dom.js'
import { notice } from './parts.js'

/** The stages in processing order. The index determines the colour, as in the broker's reports. */
export const STAGES = ['socket', 'receive', 'queue', 'append', 'device', 'replicate', 'ack', 'deliver', 'remote']
export const isRead = stage => stage === 'deliver' || stage === 'remote'
const colour = stage => (stage === 'total' || stage === 'socket' ? `-${stage}` : Math.max(0, STAGES.indexOf(stage) - 1) % 6)
export const fill = stage => `f${colour(stage)}${isRead(stage) ? ' striped' : ''}`
export const stroke = stage => `s${colour(stage)}${isRead(stage) ? ' dashed' : ''}`

const VIEWS = [['latency', 'Percentiles'], ['latency/history', 'History'], ['latency/shards', 'Shards']]

/** Returns the value at a quantile of `[value, count]` pairs in ascending order. */
export function quantile(counts, part) {
  let rest = Math.max(1, Math.ceil(part * counts.reduce((sum, [, count]) => sum + count, 0)))
  return counts.find(([, count]) => (rest -= count) <= 0)?.[0] ?? 0
}

/** Returns the broker and topic that the URL selects. */
export const scope = page => ({ broker: page.query.get('broker'), topic: page.query.get('topic') })

/** Returns the IDs of all brokers, or none if they cannot be read. */
export const brokerIds = page => get('cluster', page.signal).then(({ brokers }) => brokers.map(({ id }) => id), () => [])

/** Renders links that set a query parameter. A choice is a value and its label. */
export function choices(page, label, name, all, standard = '') {
  const link = value => at(page.path, { ...Object.fromEntries(page.query), [name]: value === standard ? null : value })
  return h('nav.tabs', { 'aria-label': label }, all.map(([value, text]) => h('a', { href: link(value), 'aria-current': String(value) === (page.query.get(name) ?? standard) ? 'page' : null }, text)))
}

/** Renders the field that limits the page to one topic. */
export function topicFilter(page) {
  const onsubmit = event => {
    event.preventDefault()
    page.set({ topic: event.currentTarget.elements.topic.value.trim() })
  }
  return h('form.buttons', { key: 'topic', onsubmit }, h('input', { name: 'topic', 'aria-label': 'Topic', placeholder: 'all topics', value: scope(page).topic ?? '', spellcheck: 'false' }), h('button', { type: 'submit' }, 'Filter'))
}

/** Renders the title, the views and the filters. */
export const header = (page, ids, ...filters) => [
  h('div.head', h('h1', 'Latency'), h('nav.tabs', { 'aria-label': 'View' }, VIEWS.map(([path, text]) => h('a', { href: at(path, scope(page)), 'aria-current': path === page.path ? 'page' : null }, text)))),
  h('div.chart-filters', ids.length > 1 && choices(page, 'Broker', 'broker', [['', 'all brokers'], ...ids.map(id => [id, id])]), filters),
]

/** Names the covered brokers, and explains how long a topic is recorded. */
export function coverage(page, covered) {
  const names = brokers => `${brokers.length === 1 ? 'broker' : 'brokers'} ${brokers.map(({ broker }) => broker).join(', ')}`
  const earlier = covered.filter(broker => broker.stages_only)
  return [
    covered.length > 0 && h('p.soft', `Covers ${names(covered)}.`, scope(page).topic && ' A topic is recorded from the first query for it until ten minutes after the last.'),
    earlier.length > 0 && notice('warn', `The total, its breakdown and Kafka requests exclude ${names(earlier)}, because earlier releases do not record them.`),
  ]
}
