// The global search field. It finds topics and groups by name, and navigates to a pasted record
// position, time or link.

import { at, get, root, topicPath } from './api.js'
import { h, render, settled } from './dom.js'
import { go } from './router.js'
import { strange } from './parts.js'

const PLACE = /^([\w.-]{1,249}?)(?:\s*\/\s*|\s+|-|:|\[)(\d{1,9})\]?\s*(?:@|:|\s+offset\s+)\s*(\d{1,19})$/i
const TIME = /^(?:@?\d{13}|\d{4}-\d\d-\d\d[T ]\d\d:\d\d(?::\d\d)?(?:\.\d+)?(?:Z|[+-]\d\d:?\d\d)?|\d+\s*(?:s|m|min|h|d))$/

/** Returns the target of pasted text as `{ says, href }`, or null. `topic` is the open topic. */
export function place(text, topic) {
  const wanted = text.trim()
  if (/^https?:\/\//.test(wanted) && URL.canParse(wanted)) {
    const url = new URL(wanted)
    const after = url.pathname.split('/ui/')[1]
    if (after !== undefined) return { says: 'Open this view', href: new URL(after + url.search, root).href }
  }
  const [, name, partition, offset] = PLACE.exec(wanted) ?? []
  if (name) return { says: `Record ${offset} in partition ${partition} of ${name}`, href: at(topicPath(name), { from: `${partition}:${offset}`, at: `${partition}:${offset}` }) }
  if (topic && TIME.test(wanted)) {
    const time = wanted.replace(/^@/, '').replace(/\s*min$/, 'm').replace(/^(\d{4}-\d\d-\d\d) /, '$1T').replace(/\s/g, '')
    const ms = /^\d{4}-/.test(time) ? Date.parse(time) : time
    return { says: `${topic} from ${wanted}`, href: at(topicPath(topic), { from: `@${ms}` }) }
  }
  return null
}

export function finder(input, list, page) {
  let choices = []
  let chosen = 0
  let asked = 0

  const close = () => {
    list.hidden = true
    input.setAttribute('aria-expanded', 'false')
    input.removeAttribute('aria-activedescendant')
  }
  const take = choice => {
    close()
    input.value = ''
    input.blur()
    if (choice) go(choice.href)
  }
  const draw = () => {
    list.hidden = choices.length === 0
    input.setAttribute('aria-expanded', String(choices.length > 0))
    if (choices.length > 0) input.setAttribute('aria-activedescendant', `found-${chosen}`)
    render(list, choices.map((choice, index) => h('li', {
      id: `found-${index}`, role: 'option', 'aria-selected': String(index === chosen),
      onmousedown: event => { event.preventDefault(); take(choice) },
    }, strange(choice.says), h('small', choice.kind))))
  }
  const topicOpen = () => /^topics\/([^/]+)/.exec(page().path ?? '')?.[1]
  const look = async () => {
    const mine = ++asked
    const text = input.value.trim()
    if (!text) {
      choices = []
      return draw()
    }
    const there = place(text, topicOpen() && decodeURIComponent(topicOpen()))
    const found = there ? [{ ...there, kind: 'go' }] : []
    if (!there) {
      const [topics, groups] = await Promise.all([
        get(at('topics', { match: text, limit: 7 })).catch(() => ({ topics: [], near: [] })),
        get(at('groups', { match: text, limit: 4 })).catch(() => ({ groups: [] })),
      ])
      if (mine !== asked || document.activeElement !== input) return
      for (const { name } of topics.topics) found.push({ says: name, kind: 'topic', href: topicPath(name) })
      for (const { group } of groups.groups) found.push({ says: group, kind: 'group', href: at('group', { id: group }) })
      for (const name of topics.near ?? []) found.push({ says: name, kind: 'near', href: topicPath(name) })
      if (topics.total > topics.topics.length) found.push({ says: `All ${topics.total} topics with ${text}`, kind: 'list', href: at('topics', { match: text }) })
    }
    choices = found
    chosen = 0
    draw()
  }
  const soon = settled(120, look)
  input.addEventListener('input', soon)
  input.addEventListener('blur', close)
  input.addEventListener('keydown', async event => {
    if (event.key === 'ArrowDown' || event.key === 'ArrowUp') {
      if (choices.length === 0) return
      event.preventDefault()
      chosen = (chosen + (event.key === 'ArrowDown' ? 1 : choices.length - 1)) % choices.length
      draw()
    } else if (event.key === 'Enter') {
      event.preventDefault()
      // The user may press Enter before the list has loaded. A later lookup would supersede this one.
      soon.cancel()
      await look()
      take(choices[chosen] ?? { href: at('topics', { match: input.value.trim() }) })
    }
  })
}
