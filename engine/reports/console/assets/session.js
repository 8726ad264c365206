// The current user and their permissions.

import { at, get, root, send } from './api.js'
import { h } from './dom.js'
import { again, go } from './router.js'
import { field, notice } from './parts.js'

/** The session as reported by the broker. */
export const session = {
  state: { user: null, may_change: false, why_not: null, logins: false },
  known: null,

  watch() {
    this.known = this.look()
    return this.known
  },

  async look() {
    const link = document.getElementById('session')
    try {
      this.state = await get('session')
    } catch (error) {
      if (error.status !== 401) return
      this.state = { user: null, may_change: false, why_not: null, logins: true }
    }
    const { user, logins } = this.state
    link.hidden = !user && !logins
    link.textContent = user ?? 'Log in'
    link.title = user ? 'Log out' : ''
  },

  /** Checks whether the user may make changes. */
  async may() {
    await this.known
    return this.state.may_change
  },
}

/** Renders action links if the user may make changes, and otherwise a login link or "Read only". */
export function actions(...links) {
  const { may_change: may, why_not: why, logins, user } = session.state
  if (may) return h('div.actions', links)
  if (logins && !user) return h('div.actions', h('a.button', { href: at('login', { to: location.href.slice(root.href.length) }) }, 'Log in to change'))
  return h('div.actions', h('span.soft', { title: why }, 'Read only'))
}

/** Renders a note that a list may omit entries that the user is not authorized to see. */
export const partly = () => session.state.user && session.state.sees_all === false && h('p.soft', 'Only what ', h('bdi', session.state.user), ' may see is listed.')

/** Renders the notice that replaces a form if the user may not make changes. */
export function refused() {
  const { why_not: why, logins, user } = session.state
  return notice('warn', why ?? 'You may look, but not change anything here.', logins && !user ? h('a.button', { href: at('login', { to: location.href.slice(root.href.length) }) }, 'Log in') : null)
}

export async function login(page) {
  await session.watch()
  page.source = 'session'
  const { user, logins, tokens } = session.state
  const back = () => go(new URL(page.query.get('to') ?? './', root).href.startsWith(root.href) ? page.query.get('to') ?? './' : './')
  if (user) {
    return page.show('Log out', h('section.narrow', h('h1', 'Logged in as ', h('bdi', user)), location.protocol === 'https:' && h('p.soft', 'A login by client certificate lasts as long as the browser presents the certificate.'), h('button', {
      onclick: () => page.attempt(async () => {
        await send('DELETE', 'session')
        await session.watch()
        await again()
      }),
    }, 'Log out')))
  }
  if (!logins) return page.show('Log in', h('section.narrow', h('h1', 'Authentication is not required'), h('p', 'This broker has no users yet. Any client may read, and changes are allowed only from the broker\u2019s machine.')))
  const byToken = tokens && page.query.get('with') === 'token'
  const name = h('input', { name: 'user', autocomplete: 'username', required: true })
  const kind = byToken ? 'token' : 'password'
  const secret = h('input', { name: kind, type: 'password', autocomplete: byToken ? 'off' : 'current-password', required: true })
  const says = h('div')
  const form = h('form.deed', {
    onsubmit: async event => {
      event.preventDefault()
      try {
        await send('POST', 'session', byToken ? { token: secret.value.trim().replace(/^bearer +/i, '') } : { user: name.value, password: secret.value })
      } catch (error) {
        says.replaceChildren(notice('bad', error.message, error.hint))
        secret.value = ''
        secret.focus()
        return
      }
      await session.watch()
      back()
    },
  }, byToken ? field('OAuth token', secret, 'An access token from your identity provider. The session ends when it expires.') : [field('User', name), field('Password', secret)], says,
  h('div.buttons', h('button.primary', { type: 'submit' }, 'Log in'), tokens && h('a.button', { href: at('login', { to: page.query.get('to'), with: !byToken && 'token' }) }, byToken ? 'Use a password' : 'Use an OAuth token')))
  form.kept = true
  const open = location.protocol === 'http:' && !['localhost', '127.0.0.1', '[::1]'].includes(location.hostname)
  page.show('Log in', h('section.narrow', h('h1', 'Log in'), h('p.soft', 'The same users and rights as for Kafka clients.'), open && notice('warn', `This page came without TLS: the ${kind} is sent unencrypted.`), form))
  form.elements[0].focus()
}
