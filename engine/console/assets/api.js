// What the page asks the broker: `docs/api.md` describes it.

/** Where the console stands, behind whatever proxies: ends with `/ui/`. */
export const root = new URL(document.baseURI)
const api = new URL('../api/v1/', root)

/** Messages are made for command lines too, where they begin small and end without a period. */
export const sentence = text => text.replace(/^[a-z]+(?= )/, word => word[0].toUpperCase() + word.slice(1)).replace(/[^.!?:]$/, '$&.')

/** What went wrong, in the broker's words where it had any. */
export class Refusal extends Error {
  constructor(status, { code = 'UNKNOWN', message, hint = null, again = false }) {
    super(sentence(message))
    Object.assign(this, { status, code, hint: hint && sentence(hint), again })
  }
}

export const address = path => new URL(path, api).href

const noAnswer = () => new Refusal(0, { code: 'NO_ANSWER', message: 'The broker is not responding.', hint: 'It may have been stopped, or it is unreachable.', again: true })

async function ask(path, { method = 'GET', body, signal, ...more } = {}) {
  const headers = { Accept: 'application/json', ...more.headers }
  if (method !== 'GET') Object.assign(headers, { 'Content-Type': 'application/json', 'X-Millrace': '1' })
  let answer
  try {
    answer = await fetch(address(path), { method, headers, signal, body: body === undefined ? undefined : JSON.stringify(body) })
  } catch (error) {
    if (signal?.aborted) throw signal.reason ?? error
    throw noAnswer()
  }
  if (answer.ok) return answer
  const told = await answer.json().catch(() => null)
  throw new Refusal(answer.status, told?.error ?? { message: `The broker refuses this with status ${answer.status}.`, again: answer.status === 503 })
}

export async function get(path, signal) {
  const answer = await ask(path, { signal })
  return answer.json()
}

/** Some bytes of a file, from one on. */
export async function piece(path, from, length) {
  const answer = await ask(path, { headers: { Accept: '*/*', Range: `bytes=${from}-${from + length - 1}` } })
  return new Uint8Array(await answer.arrayBuffer())
}

/** Changes something: `method` is POST, PATCH or DELETE. */
export async function send(method, path, body, signal) {
  const answer = await ask(path, { method, body: body ?? {}, signal })
  return answer.status === 204 ? {} : answer.json()
}

/**
 * Reads server-sent events until the broker ends them or `signal` does. `hear` has a function for each kind. `place` keeps the id of
 * the last one, so that a later call can resume from it.
 */
export async function listen(path, hear, signal, place = {}) {
  const answer = await ask(path, { signal, headers: { Accept: 'text/event-stream', ...(place.id && { 'Last-Event-ID': place.id }) } })
  const reader = answer.body.pipeThrough(new TextDecoderStream()).getReader()
  let rest = ''
  for (;;) {
    const { done, value } = await reader.read().catch(error => {
      throw signal?.aborted ? error : noAnswer()
    })
    if (done) return
    const blocks = (rest + value).split(/\r?\n\r?\n/)
    rest = blocks.pop()
    for (const block of blocks) {
      let kind = 'message'
      const data = []
      for (const line of block.split(/\r?\n/)) {
        if (line.startsWith('event:')) kind = line.slice(6).trim()
        else if (line.startsWith('id:')) place.id = line.slice(3).trim()
        else if (line.startsWith('data:')) data.push(line.slice(5).replace(/^ /, ''))
      }
      if (data.length > 0) hear[kind]?.(JSON.parse(data.join('\n')))
    }
  }
}

/** A path with a query: nothing that is null, false or empty comes in. */
export function at(path, query = {}) {
  const pairs = Object.entries(query).filter(([, value]) => value !== null && value !== undefined && value !== false && value !== '')
  const text = new URLSearchParams(pairs).toString().replace(/%3A/g, ':').replace(/%40/g, '@')
  return text ? `${path}?${text}` : path
}

export const topicPath = (name, tab = '') => `topics/${encodeURIComponent(name)}${tab && `/${tab}`}`
