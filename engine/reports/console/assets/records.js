// The records of a topic: the latest, from a time or offset, by search, or as a live tail.

import { at, get, listen, Refusal, topicPath } from './api.js'
import { BINARY, hexOf } from './decode.js'
import { h, render, settled, theirs } from './dom.js'
import { bytes, clock, clockMs, count, day, forField, fromField, hover, many, today, whole, zone } from './format.js'
import { opened } from './record.js'
import { empty, missing, naming, notice } from './parts.js'
import { timeline } from './timeline.js'
import { go, pause as wait, visible } from './router.js'

const A_PAGE = 50
/** The maximum number of rows. A live tail drops older ones. */
const MOST_ROWS = 1000
/** The maximum number of characters of a key or value in a row. */
const SHORT = 300
const DRAW_MS = 250
const RETRY_MS = 1000
/** A live tail pauses after the page has been hidden for this long. */
const HIDDEN_MS = 60_000
const FROM = [['newest', 'the newest'], ['@15m', '15 min ago'], ['@1h', '1 hour ago'], ['@1d', '1 day ago'], ['@7d', '7 days ago'], ['oldest', 'the oldest'], ['time', 'a time …'], ['offset', 'an offset …']]

const place = record => `${record.partition}:${record.offset}`

/** Renders a value on one line. */
export function brief(text, hex, most = SHORT) {
  // Binary data is sometimes valid UTF-8, and should look the same in every row.
  if (typeof text === 'string' && BINARY.test(text.slice(0, 8))) return brief(null, hexOf(new TextEncoder().encode(text.slice(0, 64))))
  if (typeof text === 'string') return text === '' ? h('i.soft', 'empty') : theirs(text, most)
  if (typeof hex === 'string') return h('span.hex', hex.slice(0, 64).replace(/../g, '$& ').trimEnd(), hex.length > 64 && ' …')
  return h('i.soft', 'null')
}

/** Renders the `key` or `value` of a record on one line, decoded if it has a schema. */
export const briefly = (record, part, most) => brief(record[`${part}_schema`]?.json ?? record[part], record[`${part}_hex`], most)

/** Explains which records a list or search could not read or decode. */
const caveats = ({ held_back: held, undecoded, undecoded_why: why }) => [
  held > 0 && notice('plain', `Not included: ${many(held, 'record')} in or after an open transaction.`, h('a.button.small', { href: 'transactions' }, 'View transactions')),
  undecoded > 0 && notice('warn', `Some records were read as bytes, because ${why}.`),
]

/** Downloads records in the API's format, one per line. */
function save(name, rows) {
  const href = URL.createObjectURL(new Blob(rows.map(row => `${JSON.stringify(row)}\n`), { type: 'application/jsonl' }))
  h('a', { href, download: `${name}.jsonl` }).click()
  setTimeout(() => URL.revokeObjectURL(href), 60_000)
}

export async function records(page, about, frame) {
  const query = { from: 'newest', q: '', partition: '', ...Object.fromEntries(page.query) }
  const cache = new WeakMap()
  // A live tail does not move the rows while the user points at them.
  const point = event => { if (running?.follow) running.hovered = event.type !== 'pointerleave' }
  const list = h('tbody', { onpointermove: point, onpointerdown: point, onpointerleave: point })
  const says = h('div.progress')
  const more = h('div.pages')
  const aside = h('aside', { 'aria-label': 'The chosen record', tabindex: -1 })
  for (const part of [list, says, more, aside]) part.kept = true
  let rows = []
  let chosen = page.query.get('at')
  // The running search or live tail.
  let running = null

  const row = record => {
    const name = place(record)
    if (!cache.has(record)) {
      const node = h('tr.leads', {},
        h('th', { scope: 'row', title: hover(record.timestamp) }, h('a', {
          href: at(topicPath(about.name), { ...query, at: name }),
          onclick: event => {
            if (event.ctrlKey || event.metaKey || event.shiftKey) return
            event.preventDefault()
            choose(name)
          },
        }, clockMs(record.timestamp))),
        h('td.mono.place', `${record.partition} @ ${record.offset}`),
        h('td.mono.key', briefly(record, 'key', 80)),
        h('td.mono.wide', briefly(record, 'value')))
      node.kept = true
      cache.set(record, node)
    }
    const node = cache.get(record)
    node.classList.toggle('chosen', name === chosen)
    return node
  }

  const draw = () => {
    const nodes = []
    let date = null
    for (const record of rows) {
      const its = day(record.timestamp)
      // Show the date where it changes, and not at all if all records are from today.
      if (its !== date && !(date === null && today(record.timestamp))) nodes.push(dated(its, nodes.length))
      date = its
      nodes.push(row(record))
    }
    let next = list.firstChild
    for (const node of nodes) {
      if (node === next) next = next.nextSibling
      else list.insertBefore(node, next)
    }
    while (next) {
      const gone = next
      next = next.nextSibling
      gone.remove()
    }
  }
  const dates = new Map()
  // A date may repeat, because producers set the timestamps.
  const dated = (its, index) => {
    const name = `${index}/${its}`
    if (!dates.has(name)) dates.set(name, h('tr.date', h('td', { colspan: 4 }, its)))
    return dates.get(name)
  }

  const choose = name => {
    if (running?.follow) running.hold = true
    // On a phone the record fills the page, so the back button must close it.
    const step = chosen === null && name !== null
    chosen = name
    page.set({ at: name }, { quietly: true, step })
    for (const record of rows) if (cache.has(record)) row(record)
    detail()
  }
  let opening = new AbortController()
  const detail = async () => {
    opening.abort()
    opening = new AbortController()
    const mine = opening.signal
    layout.classList.toggle('open', chosen !== null)
    if (chosen === null) return aside.replaceChildren()
    const [partition, offset] = chosen.split(':')
    try {
      const record = await get(`${topicPath(about.name, 'records')}/${partition}/${offset}`, AbortSignal.any([mine, page.signal]))
      if (mine.aborted) return
      aside.replaceChildren(...opened(about, record, {
        close: () => choose(null), to: choose,
        filter: term => page.set({ q: [query.q, term].filter(Boolean).join(' '), at: null, from: query.from === 'newest' ? null : query.from }),
      }))
      aside.scrollTop = 0
    } catch (error) {
      if (mine.aborted || page.signal.aborted) return
      aside.replaceChildren(h('div.buttons', h('button.small', { onclick: () => choose(null) }, 'Close')), notice('warn', error.message, error.hint))
    }
  }

  const layout = h('div.records',
    h('div.rows', h('div.table', h('table', { 'aria-label': 'Records' },
      h('thead', h('tr', h('th', { scope: 'col' }, `Time (${zone.name()})`), h('th', { scope: 'col' }, 'Partition @ offset'), h('th', { scope: 'col' }, 'Key'), h('th', { scope: 'col' }, 'Value'))), list)), more),
    aside)
  layout.kept = true

  const field = search(page, query)
  const stop = () => {
    running?.abort.abort()
    running = null
    followButton.firstChild.data = 'Follow'
  }
  const followButton = h('button', { type: 'button', title: 'Show new records as they come (f)', onclick: () => (running?.follow ? pause() : follow()) }, 'Follow')
  const bar = h('form.query', { onsubmit: event => { event.preventDefault(); field.go() } }, field.nodes(about), h('button.primary', { type: 'submit' }, 'Search'), followButton)
  const chips = h('div.chips')
  bar.kept = true
  chips.kept = true
  field.understood(chips)
  const strip = timeline(page, about, query)
  const show = () => frame(bar, chips, strip, says, layout)

  page.keys.Escape = () => {
    if (running) return running.follow ? pause() : running.abort.abort('stopped')
    if (chosen !== null) choose(null)
  }
  page.keys.f = () => followButton.click()

  // Reads a page of records without a search.
  const read = async cursor => {
    page.source = at(topicPath(about.name, 'records'), { ...(cursor ? { cursor } : { from: query.from }), partition: query.partition, q: query.q, limit: A_PAGE })
    const answer = await get(page.source, page.signal)
    rows = [...rows, ...answer.records].slice(-MOST_ROWS)
    draw()
    const button = answer.next && h('button', {
      onclick: async () => {
        button.disabled = true
        await page.attempt(() => read(answer.next))
        button.disabled = false
      },
    }, query.from === 'newest' ? 'Older records' : 'Next records')
    more.replaceChildren(...[button].filter(Boolean))
    render(says, missing(answer), caveats(answer), rows.length === 0 && (answer.next ? h('p', `None in the ${whole(answer.looked_at.records)} records that were read.`) : !answer.held_back && nothing(about, answer.ends, query)))
    return answer
  }

  // Partitions are searched in parallel, so later results may be newer.
  const newestFirst = () => rows.sort((a, b) => b.timestamp - a.timestamp || a.partition - b.partition || (BigInt(b.offset) > BigInt(a.offset) ? 1 : -1))

  // The broker scans and filters the records, and the page shows its progress.
  const look = async cursor => {
    const abort = new AbortController()
    running = { abort }
    const stopButton = h('button.small', { onclick: () => abort.abort('stopped') }, 'Stop')
    let at_ = null
    let drawn = 0
    const tell = (text, ...nodes) => render(says, h('p', { role: 'status' }, text), ...nodes)
    tell('Looking …', stopButton)
    const found = () => `${whole(rows.length)} found`
    const draws = () => {
      if (Date.now() - drawn < DRAW_MS) return
      drawn = Date.now()
      newestFirst()
      draw()
    }
    let ended = null
    const reached = {}
    try {
      await listen(at(topicPath(about.name, 'search'), { q: query.q, partition: query.partition, cursor, from: query.from === 'newest' ? null : query.from }), {
        hit: record => { rows.push(record); draws() },
        progress: progress => {
          at_ = progress
          tell(`Looked at ${count(Number(progress.records))} records (${bytes(progress.bytes)})${progress.back_to_ms ? `, back to ${today(progress.back_to_ms) ? '' : `${day(progress.back_to_ms)} `}${clock(progress.back_to_ms)}` : ''}. ${found()}.${progress.slowed ? ' Slowed down for producers.' : ''}`, meter(progress.part), stopButton)
          draws()
        },
        end: end => { ended = end },
        error: error => { ended = { error: error.error ?? error } },
      }, AbortSignal.any([abort.signal, page.signal]), reached)
    } catch (error) {
      if (page.signal.aborted) return
      if (!abort.signal.aborted) ended = { error, cursor: reached.id }
    }
    running = null
    newestFirst()
    draw()
    const part = at_?.part ? ` in the ${Math.floor(at_.part * 100)} % that were read` : ''
    const goOn = ended?.cursor && h('button.small', { onclick: () => look(ended.cursor) }, 'Continue')
    const lacks = ended && missing(ended)
    more.replaceChildren(rows.length > 0 ? h('button', { onclick: () => save(about.name, rows) }, 'Save results') : '')
    const result = `${rows.length ? found() : 'None'}${part}.`
    if (ended?.error) tell(`${result} ${ended.error.message}`, goOn)
    else if (ended?.why === 'all') tell(`${rows.length ? found() : 'None'}. All ${whole(ended.records)} records${lacks || ended.held_back ? ' that could be read' : ''} were read.`, lacks, caveats(ended))
    else if (ended) tell(`${result} ${{ hits: 'That is as many as one search shows.', bytes: 'That is as much as one search reads.', time: 'That is as long as one search takes.' }[ended.why] ?? ''}`, goOn, lacks, caveats(ended))
    else tell(`Stopped. ${result}`, h('button.small', { onclick: () => { rows = []; look() } }, 'Again'))
  }

  const pause = () => {
    stop()
    says.replaceChildren(h('p', { role: 'status' }, 'Stopped following.'))
  }
  const follow = async () => {
    stop()
    const abort = new AbortController()
    const mine = { abort, follow: true, hold: false, hovered: false }
    running = mine
    followButton.firstChild.data = 'Stop following'
    more.replaceChildren()
    let waiting = []
    let rate = null
    const take = () => {
      mine.hold = false
      rows = [...waiting.reverse(), ...rows].slice(0, MOST_ROWS)
      waiting = []
      draw()
      tell()
    }
    const tell = () => render(says,
      h('p', { role: 'status' }, 'Following. ', rate && rate.records > rate.shown ? `${query.q ? 'Found' : 'Showing'} ${whole(rate.shown)} of ${whole(rate.records)} records.` : rows.length === 0 ? 'Nothing new yet.' : ''),
      rate && missing(rate),
      (mine.hold || mine.hovered) && waiting.length > 0 && h('button.small', { onclick: take }, `${whole(waiting.length)} new`))
    tell()
    const timer = setInterval(() => {
      if (waiting.length === 0) return
      if (scrollY > 200) mine.hold = true
      if (mine.hold || mine.hovered) {
        waiting = waiting.slice(-MOST_ROWS)
        tell()
      } else take()
    }, DRAW_MS)
    // Browsers allow few connections, so a hidden page closes its stream after a minute and resumes when shown.
    let stream = new AbortController()
    let hidden = null
    const look = () => {
      clearTimeout(hidden)
      if (document.hidden) hidden = setTimeout(() => stream.abort(), HIDDEN_MS)
    }
    document.addEventListener('visibilitychange', look)
    const signal = AbortSignal.any([abort.signal, page.signal])
    const reached = {}
    try {
      while (!signal.aborted) {
        stream = new AbortController()
        let failure = null
        try {
          await listen(at(topicPath(about.name, 'follow'), { q: query.q, partition: query.partition }), {
            hit: record => waiting.push(record),
            // A partition's error is followed by progress that lists it. Any other error is final.
            progress: progress => {
              if (failure && !progress.missing) throw failure
              failure = null
              rate = progress
              tell()
            },
            error: error => { failure = new Refusal(0, error.error ?? error) },
          }, AbortSignal.any([signal, stream.signal]), reached)
          if (failure) throw failure
        } catch (error) {
          if (signal.aborted || !(stream.signal.aborted || error.again)) throw error
          if (!stream.signal.aborted) render(says, h('p', { role: 'status' }, `${error.message} Trying again.`))
        }
        if (document.hidden) await visible(signal)
        else await wait(RETRY_MS, signal)
      }
    } catch (error) {
      if (!signal.aborted) {
        stop()
        render(says, notice('warn', error.message, error.hint))
      }
    } finally {
      clearInterval(timer)
      clearTimeout(hidden)
      document.removeEventListener('visibilitychange', look)
    }
  }

  // A search runs backward from the end, unless it starts at an offset.
  if (query.q && !/^\d+:/.test(query.from)) {
    show()
    detail()
    await look()
  } else {
    await read().catch(error => {
      if (error.status !== 403) throw error
      // The other tabs need only the permission to describe the topic.
      render(says, notice('warn', error.message, error.hint))
    })
    show()
    detail()
  }
}

const meter = part => h('progress', { max: 1, value: part ?? 0, 'aria-label': 'How much was read' })

/** Explains why there are no records to show. */
function nothing(about, ends, { from, partition }) {
  const of = partition === '' ? ends : ends.filter(end => String(end.partition) === partition)
  const gone = of.some(end => end.high_watermark !== '0')
  const [, at_, offset] = /^(\d+):(\d+)$/.exec(from) ?? []
  const end = at_ && ends.find(({ partition: its }) => String(its) === at_)
  if (end && BigInt(offset) >= BigInt(end.high_watermark)) return empty(`Partition ${at_} ends before offset ${end.high_watermark}: there is no ${offset} yet.`)
  if (from.startsWith('@')) return empty('Nothing was written since then.', h('a', { href: topicPath(about.name) }, 'The newest records'))
  if (gone) return empty('Empty: what was written here is gone by now.', h('a', { href: topicPath(about.name, 'settings') }, 'How long it is kept'))
  return empty('Nothing was written here yet.', h('code', naming('echo \'hello\' | millctl produce', about.name)))
}

/** Renders the search form. All of its state is stored in the URL. */
function search(page, query) {
  const words = h('input', { type: 'search', value: query.q, placeholder: 'Search: key:user-17 value.total>100 "any text"', 'aria-label': 'Search in the records', autocomplete: 'off', spellcheck: 'false' })
  const offset = /^\d+:\d+$/.test(query.from)
  const time = !offset && query.from.startsWith('@') && !FROM.some(([value]) => value === query.from)
  const where = h('select', { 'aria-label': 'From' }, FROM.map(([value, text]) => h('option', { value, selected: value === (offset ? 'offset' : time ? 'time' : query.from) }, `from ${text}`)))
  const ms = time ? (/^@\d+$/.test(query.from) ? Number(query.from.slice(1)) : Date.parse(query.from.slice(1))) : NaN
  const clockField = h('input', { type: 'datetime-local', step: 1, 'aria-label': `Time, ${zone.name()}`, value: forField(Number.isNaN(ms) ? Date.now() - 3600_000 : ms) })
  const offsetField = h('input.short', { inputmode: 'numeric', 'aria-label': 'Offset', placeholder: 'offset', value: offset ? query.from.split(':')[1] : '' })
  const partition = h('select', { 'aria-label': 'Partition' })
  const show = () => {
    clockField.hidden = where.value !== 'time'
    offsetField.hidden = where.value !== 'offset'
  }
  const from = () => {
    if (where.value === 'time') return `@${fromField(clockField.value) || Date.now()}`
    if (where.value === 'offset') return `${partition.value || 0}:${offsetField.value.replace(/[^\d]/g, '') || 0}`
    return where.value
  }
  const run = () => {
    const start = from()
    go(at(page.path, { q: words.value.trim(), from: start === 'newest' ? null : start, partition: partition.value }))
  }
  const changed = () => {
    show()
    if (where.value === 'time') clockField.focus()
    else if (where.value === 'offset') offsetField.focus()
    else run()
  }
  where.addEventListener('change', changed)
  partition.addEventListener('change', run)
  show()
  return {
    go: run,
    nodes(about) {
      const chosen = offset ? query.from.split(':')[0] : query.partition
      partition.replaceChildren(h('option', { value: '' }, about.partitions === 1 ? 'the partition' : `all ${whole(about.partitions)} partitions`), ...Array.from({ length: Math.min(about.partitions, 5000) }, (_, index) => h('option', { value: index, selected: String(index) === chosen }, `partition ${index}`)))
      return [words, where, clockField, offsetField, partition]
    },
    /** Shows the parsed query as chips, and marks the position of a syntax error. */
    understood(chips) {
      const ask = async () => {
        const text = words.value.trim()
        if (!text) return chips.replaceChildren()
        const { terms, error } = await get(at('query', { q: text }), page.signal).catch(() => ({ terms: [], error: null }))
        if (text !== words.value.trim()) return
        if (error) chips.replaceChildren(h('span.warn', error.message, ': ', h('code', theirs(text.slice(0, error.at)), h('mark', theirs(text.slice(error.at) || ' ')))))
        else chips.replaceChildren(...terms.map((term, index) => h('span.chip', index > 0 && h('small', term.startsWith('or ') ? 'or ' : 'and '), theirs(term.replace(/^or /, '')))))
      }
      words.addEventListener('input', settled(200, ask))
      ask()
    },
  }
}
