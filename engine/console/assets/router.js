// Which screen an address means, and what a screen can do with its page.

import { address, at, get, Refusal, root } from './api.js'
import { h, render } from './dom.js'
import { clock, lasting } from './format.js'
import { notice } from './parts.js'

const SLOWEST_RETRY_MS = 30_000

const content = document.getElementById('content')
const stale = document.getElementById('stale')
let screens = []
/** The page that is shown: its signal ends all that it asked for. */
export let shown = { leave: new AbortController(), path: null }

/** What a screen is given: its address, and how to show, change and repeat itself. */
class Page {
  constructor(path, groups, query) {
    Object.assign(this, { path, groups, query, keys: {}, leave: new AbortController(), source: 'cluster', scroll: 0, failed: false })
    this.signal = this.leave.signal
  }

  /** Shows these nodes, as soon as the page is still wanted. */
  show(title, ...nodes) {
    if (this.signal.aborted) return
    document.title = title ? `${title} · Millrace` : 'Millrace'
    document.getElementById('raw').href = address(this.source)
    clearTimeout(this.busy)
    content.removeAttribute('aria-busy')
    if (content.shows !== this.path) content.replaceChildren()
    content.shows = this.path
    render(content, ...nodes)
    if (this.scroll !== null) window.scrollTo(0, this.scroll)
    this.scroll = null
  }

  /** Changes the query: null takes something out. `quietly` does not run the page anew, and leaves a `step` to go back to only if asked. */
  set(changes, { quietly = false, step = false } = {}) {
    const query = { ...Object.fromEntries(this.query), ...changes }
    const target = new URL(at(this.path || './', query), root)
    if (!quietly) return go(target, { stay: true })
    if (step) {
      history.replaceState({ scroll: window.scrollY }, '')
      history.pushState(null, '', target)
    } else history.replaceState(history.state, '', target)
    this.query = target.searchParams
  }

  /** Says at the foot what the console has cost the broker, as the broker counts it. */
  cost(ms) {
    if (ms !== undefined) document.getElementById('cost').textContent = `This console has cost the broker ${lasting(ms)} of processor time since it started.`
  }

  /** Does `work` for a click; says what went wrong. */
  async attempt(work) {
    try {
      await work()
    } catch (error) {
      if (this.signal.aborted) return
      say(error.message)
      if (!(error instanceof Refusal)) throw error
    }
  }

  /** Does `work` now and again each `ms`, or when it says, except while the page is hidden. A broker that is away leaves what is shown, and says so. */
  async live(ms, work) {
    const next = await work()
    this.again(ms, work, next)
  }

  async again(ms, work, next) {
    let wait = next ?? ms
    let since = null
    for (;;) {
      await pause(wait, this.signal)
      if (document.hidden) await visible(this.signal)
      if (this.signal.aborted) return
      try {
        wait = (await work()) ?? ms
        since = null
        stale.hidden = true
      } catch (error) {
        if (this.signal.aborted) return
        if (error.status === 401) return logIn(this)
        since ??= Date.now() - wait
        wait = Math.min(wait * 2, SLOWEST_RETRY_MS)
        stale.textContent = `${error.message} Showing data from ${clock(since)}; trying again.`
        stale.hidden = this.failed
        if (!(error instanceof Refusal)) throw error
      }
    }
  }
}

/** Waits so long, or until `signal`. */
export function pause(ms, signal) {
  return new Promise(done => {
    const timer = setTimeout(done, ms)
    signal.addEventListener('abort', () => {
      clearTimeout(timer)
      done()
    }, { once: true })
  })
}

/** Waits until the page is visible, or `signal`. */
export function visible(signal) {
  return new Promise(done => {
    const look = () => {
      if (!document.hidden || signal.aborted) {
        document.removeEventListener('visibilitychange', look)
        done()
      }
    }
    document.addEventListener('visibilitychange', look)
    signal.addEventListener('abort', look, { once: true })
  })
}

/** Shows the page that the address means. */
async function open(scroll = 0) {
  shown.leave.abort()
  stale.hidden = true
  const url = new URL(location.href)
  const path = url.pathname.slice(root.pathname.length).replace(/\/$/, '')
  const found = screens.map(([pattern, screen]) => [pattern.exec(path), screen]).find(([match]) => match)
  const page = new Page(path, found ? found[0].slice(1).map(part => part && decodeURIComponent(part)) : [], url.searchParams)
  page.scroll = scroll
  shown = page
  here(path)
  page.busy = setTimeout(() => content.setAttribute('aria-busy', 'true'), 300)
  try {
    if (!found) page.show('No such page', notice('warn', 'There is no such page.', h('a', { href: './' }, 'To the overview')))
    else await found[1](page)
  } catch (error) {
    if (page.signal.aborted) return
    if (error.status === 401) return logIn(page)
    page.failed = true
    page.show('', notice('bad', error.message, error.hint, h('button', { onclick: () => open() }, 'Try again')))
    if (!(error instanceof Refusal)) throw error
    if (error.again) page.again(4000, () => probe(page))
  } finally {
    clearTimeout(page.busy)
  }
}

/** Asks who it is, and comes back. */
const logIn = page => go(at('login', { to: at(page.path, Object.fromEntries(page.query)) }), { quietly: true })

/** Opens the page anew as soon as the broker answers. */
async function probe(page) {
  await get('session', page.signal)
  if (!page.signal.aborted) open()
}

function here(path) {
  const [screen] = path.split('/')
  const of = { group: 'groups', 'create-topic': 'topics', access: 'brokers' }[screen] ?? screen
  for (const link of document.querySelectorAll('nav a')) {
    const mine = new URL(link.href).pathname.slice(root.pathname.length) === of
    if (mine) link.setAttribute('aria-current', 'page')
    else link.removeAttribute('aria-current')
  }
}

/** Goes to an address of this console, or leaves it for another one. `quietly` leaves no step to go back to, `stay` does not scroll. */
export function go(where, { quietly = false, stay = false } = {}) {
  const target = new URL(where, root)
  if (target.origin !== root.origin || !target.pathname.startsWith(root.pathname)) {
    location.assign(target)
    return
  }
  history.replaceState({ scroll: window.scrollY }, '')
  if (quietly || target.href === location.href) history.replaceState(null, '', target)
  else history.pushState(null, '', target)
  return open(stay ? window.scrollY : 0)
}

/** Runs the present page anew. */
export const again = () => open(window.scrollY)


/** Says something at the foot of the page for some seconds. */
export function say(text) {
  document.querySelector('.said')?.remove()
  const said = h('p.said', { role: 'status' }, text)
  document.body.append(said)
  setTimeout(() => said.remove(), 4000)
}

/** Shows the first page. A screen is a pattern of its path and a function that gets the page. */
export function start(all) {
  screens = all
  addEventListener('popstate', event => open(event.state?.scroll ?? 0))
  return open()
}
