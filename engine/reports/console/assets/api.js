// The client for the broker's HTTP API, which `docs/api.md` describes.

/** The console's base URL, including any proxy prefix. It ends with `/ui/`. */
export const root = new URL(document.baseURI)
const api = new URL('../api/v1/', root)

/** Formats a broker message as a sentence. Messages start in lowercase and have no period. */
export const sentence = text => text.replace(/^[a-z]+(?= )/, word => word[0].toUpperCase() + word.slice(1)).replace(/[^.!?:]$/, '$&.')

/** A failed request, with the broker's error message if there is one. */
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

/** Fetches a byte range of a file. */
export async function piece(path, from, length) {
  const answer = await ask(path, { headers: { Accept: '*/*', Range: `bytes=${from}-${from + length - 1}` } })
  return new Uint8Array(await answer.arrayBuffer())
}

/** Sends a POST, PATCH or DELETE request. */
export async function send(method, path, body, signal) {
  const answer = await ask(path, { method, body: body ?? {}, signal })
  return answer.status === 204 ? {} : answer.json()
}

/**
 * Reads server-sent events until the stream ends or `signal` aborts. `hear` has a handler for
 * each event type. `place` stores the last event id, so that a later call can resume from it.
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

/** Builds a path with a query string, omitting null, false and empty values. */
export function at(path, query = {}) {
  const pairs = Object.entries(query).filter(([, value]) => value !== null && value !== undefined && value !== false && value !== '')
  const text = new URLSearchParams(pairs).toString().replace(/%3A/g, ':').replace(/%40/g, '@')
  return text ? `${path}?${text}` : path
}

export const topicPath = (name, tab = '') => `topics/${encodeURIComponent(name)}${tab && `/${tab}`}`
