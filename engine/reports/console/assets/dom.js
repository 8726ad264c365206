// A minimal DOM library. `h` creates elements, and `render` patches the page to match them, which
// preserves focus, selection and scroll positions. Strings always become text nodes.

const SVG = 'http://www.w3.org/2000/svg'
const SHAPES = new Set(['svg', 'g', 'path', 'rect', 'line', 'circle', 'text', 'defs', 'pattern'])

/**
 * Creates an element: `h('a.quiet', { href: 'topics' }, 'Topics')`. Children may be nodes,
 * strings, numbers or arrays. `null` and `false` are skipped.
 */
export function h(what, ...rest) {
  const first = rest[0]
  const plain = first !== null && typeof first === 'object' && !Array.isArray(first) && !(first instanceof Node)
  const [tag, ...classes] = what.split('.')
  const node = SHAPES.has(tag) ? document.createElementNS(SVG, tag) : document.createElement(tag)
  if (classes.length > 0) node.setAttribute('class', classes.join(' '))
  if (plain) for (const [name, value] of Object.entries(rest.shift())) set(node, name, value)
  node.append(...flat(rest))
  return node
}

function set(node, name, value) {
  if (value === null || value === undefined || value === false) return
  if (name === 'key') node.key = value
  else if (name === 'kept') node.kept = value
  else if (name === 'style') for (const [property, to] of Object.entries(value)) node.style.setProperty(property, to)
  else if (name === 'class') node.classList.add(...value.split(' ').filter(Boolean))
  else if (name === 'value' || name === 'checked') {
    node[name] = value
    node.given = value
  } else if (name.startsWith('on')) {
    node[name] = value
    ;(node.heard ??= []).push(name)
  } else node.setAttribute(name, value === true ? '' : value)
}

function flat(children) {
  return children.flat(Infinity).filter(child => child !== null && child !== undefined && child !== false && child !== '')
    .map(child => (child instanceof Node ? child : document.createTextNode(String(child))))
}

/**
 * Patches `place` to contain exactly `children`. Nodes with a `key` are matched at any
 * position.
 */
export function render(place, ...children) {
  const keyed = new Map()
  for (const node of place.childNodes) if (node.key !== undefined) keyed.set(node.key, node)
  let at = place.firstChild
  for (const next of flat(children)) {
    if (next === at) {
      at = at.nextSibling
      continue
    }
    const old = next.key === undefined ? at : keyed.get(next.key)
    if (old && alike(old, next)) {
      change(old, next)
      if (old === at) at = at.nextSibling
      else place.insertBefore(old, at)
    } else place.insertBefore(next, at)
  }
  while (at) {
    const gone = at
    at = at.nextSibling
    gone.remove()
  }
}

function alike(old, next) {
  return old.nodeName === next.nodeName && old.key === next.key && !old.kept && !next.kept && !next.isConnected
}

function change(old, next) {
  if (old.nodeType === Node.TEXT_NODE) {
    if (old.data !== next.data) old.data = next.data
    return
  }
  // Keep the open or closed state that the user chose.
  const theirs = name => name === 'open' && old.nodeName === 'DETAILS'
  for (const { name } of [...old.attributes]) if (!next.hasAttribute(name) && !theirs(name)) old.removeAttribute(name)
  for (const { name, value } of next.attributes) {
    if (old.getAttribute(name) !== value && !theirs(name)) {
      if (name === 'style') old.style.cssText = next.style.cssText
      else old.setAttribute(name, value)
    }
  }
  for (const name of old.heard ?? []) old[name] = null
  for (const name of next.heard ?? []) old[name] = next[name]
  old.heard = next.heard
  // Keep the user's input unless the page has set a different value.
  if (next.given !== undefined && old.given !== next.given) {
    if (old.type === 'checkbox' || old.type === 'radio') old.checked = next.given
    else old.value = next.given
    old.given = next.given
  }
  render(old, ...next.childNodes)
}

// Invisible characters and bidirectional controls.
const UNSEEN = /[\u0000-\u0008\u000b-\u001f\u007f-\u009f\u061c\u200b-\u200f\u2028-\u202e\u2060-\u206f\ufeff\ufff9-\ufffb]|[\ud800-\udbff](?![\udc00-\udfff])|(?<![\ud800-\udbff])[\udc00-\udfff]/g

/** Escapes invisible characters. For example, U+202E becomes `\u202e`. */
export function seen(text) {
  return text.replace(UNSEEN, letter => `\\u${letter.charCodeAt(0).toString(16).padStart(4, '0')}`)
}

/** Renders untrusted text on one line, truncated and with its direction isolated. */
export function theirs(text, most = 200) {
  const short = text.length > most ? `${text.slice(0, most)}…` : text
  return h('bdi', seen(short.replace(/[\t\n]+/g, ' ')))
}

/** Renders trusted text, formatting `names` between backticks as code. */
export const prose = text => text.split('`').map((part, index) => (index % 2 ? h('code', part) : part))

/** Copies text, with a fallback for pages without TLS, where the Clipboard API is unavailable. */
export async function copy(text) {
  if (navigator.clipboard) {
    try {
      return await navigator.clipboard.writeText(text)
    } catch {
      // The browser denied access. The fallback may still work.
    }
  }
  const field = h('textarea.away', { value: text, readonly: true })
  const before = document.activeElement
  document.body.append(field)
  field.select()
  const copied = document.execCommand('copy')
  field.remove()
  before?.focus()
  if (!copied) throw new Error('the browser does not let this page copy')
}

/** Creates a button that copies the result of `text()` and shows a confirmation. */
export function copies(label, text, more = {}) {
  return h('button.small', {
    type: 'button',
    ...more,
    onclick: async event => {
      const button = event.currentTarget
      let said = 'Copied'
      try {
        await copy(text())
      } catch {
        said = 'Not allowed'
      }
      const words = button.firstChild
      words.data = said
      setTimeout(() => { words.data = label }, 1200)
    },
  }, label)
}

/** Debounces `work` by `ms` milliseconds. `cancel()` drops a pending call. */
export function settled(ms, work) {
  let timer
  const debounced = (...given) => {
    clearTimeout(timer)
    timer = setTimeout(() => work(...given), ms)
  }
  return Object.assign(debounced, { cancel: () => clearTimeout(timer) })
}
