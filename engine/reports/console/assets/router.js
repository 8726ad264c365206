// Maps URLs to screens and defines the page API that screens use.

import { address, at, get, Refusal, root } from './api.js'
import { h, render } from './dom.js'
import { clock, lasting } from './format.js'
import { notice } from './parts.js'

const SLOWEST_RETRY_MS = 30_000

const content = document.getElementById('content')
const stale = document.getElementById('stale')
let screens = []
/** The current page. Its signal aborts all of its requests. */
export let shown = { leave: new AbortController(), path: null }

/** The context of a screen: its URL, and methods to render, navigate and refresh. */
class Page {
  constructor(path, groups, query) {
    Object.assign(this, { path, groups, query, keys: {}, leave: new AbortController(), source: 'cluster', scroll: 0, failed: false })
    this.signal = this.leave.signal
  }

  /** Renders the nodes unless the user has left the page. */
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

  /**
   * Updates the query string. A null value removes a parameter. With `quietly`, the page is not
   * reloaded, and a history entry is added only with `step`.
   */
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

  /** Shows the console's cost, as measured by the broker, in the footer. */
  cost(ms) {
    if (ms !== undefined) document.getElementById('cost').textContent = `This console has cost the broker ${lasting(ms)} of processor time since it started.`
  }

  /** Runs `work` for a user action and shows any error. */
  async attempt(work) {
    try {
      await work()
    } catch (error) {
      if (this.signal.aborted) return
      say(error.message)
      if (!(error instanceof Refusal)) throw error
    }
  }

  /**
   * Runs `work` now and then every `ms`, or after the delay that it returns, except while the
   * page is hidden. If the broker is unreachable, the content remains and a notice is shown.
   */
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

/** Waits for `ms` milliseconds or until `signal` aborts. */
export function pause(ms, signal) {
  return new Promise(done => {
    const timer = setTimeout(done, ms)
    signal.addEventListener('abort', () => {
      clearTimeout(timer)
      done()
    }, { once: true })
  })
}

/** Waits until the page is visible or `signal` aborts. */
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

/** Shows the page for the current URL. */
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

/** Redirects to the login page, which returns to this page. */
const logIn = page => go(at('login', { to: at(page.path, Object.fromEntries(page.query)) }), { quietly: true })

/** Reloads the page as soon as the broker responds. */
async function probe(page) {
  await get('session', page.signal)
  if (!page.signal.aborted) open()
}

function here(path) {
  const [screen] = path.split('/')
  const of = { group: 'groups', queue: 'groups', queues: 'groups', 'create-topic': 'topics', access: 'brokers', clients: 'brokers', connectors: 'brokers', mirrors: 'brokers', disks: 'brokers', settings: 'brokers', transactions: 'brokers' }[screen] ?? screen
  for (const link of document.querySelectorAll('nav a')) {
    const mine = new URL(link.href).pathname.slice(root.pathname.length) === of
    if (mine) link.setAttribute('aria-current', 'page')
    else link.removeAttribute('aria-current')
  }
}

/**
 * Navigates to a URL inside or outside the console. `quietly` adds no history entry, and `stay`
 * keeps the scroll position.
 */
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

/** Reloads the current page. */
export const again = () => open(window.scrollY)


/** Shows a message at the bottom of the page for a few seconds. */
export function say(text) {
  document.querySelector('.said')?.remove()
  const said = h('p.said', { role: 'status' }, text)
  document.body.append(said)
  setTimeout(() => said.remove(), 4000)
}

/** Shows the first page. A screen is a path pattern and a function that receives the page. */
export function start(all) {
  screens = all
  addEventListener('popstate', event => open(event.state?.scroll ?? 0))
  return open()
}
