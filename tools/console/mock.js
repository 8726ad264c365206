#!/usr/bin/env node
// The console with recorded answers instead of a broker: `node mock.js [--port 8080] [--scene busy|new|locked|partial]`, then http://127.0.0.1:8080/ui/.

import { createReadStream, existsSync, readFileSync, statSync } from 'node:fs'
import { createServer } from 'node:http'
import { extname, join } from 'node:path'
import { fileURLToPath } from 'node:url'
import * as answers from './answers.js'

const ASSETS = fileURLToPath(new URL('../../engine/reports/console/assets/', import.meta.url))
const TYPES = { '.js': 'text/javascript', '.css': 'text/css', '.svg': 'image/svg+xml', '.html': 'text/html; charset=utf-8' }
export const POLICY = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; base-uri 'self'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'"

class Refused extends Error {
  constructor(status, code, message, hint = null, again = false) {
    super(message)
    this.status = status
    this.body = { error: { code, message, hint, again } }
  }
}

/** Starts the mock; `prefix` is what a proxy would put before all paths. `liveRecords` limits what a live tail receives. */
export async function start({ port = 0, scene = 'busy', prefix = '' } = {}) {
  const mock = { requests: [], scene, down: false, user: null, changed: new Map(), created: [], looks: 0, followers: 0, liveRecords: Infinity }
  const server = createServer(async (request, response) => {
    if (mock.down) return request.socket.destroy()
    const url = new URL(request.url, 'http://mock')
    if (!url.pathname.startsWith(`${prefix}/`)) return response.writeHead(404).end()
    const path = url.pathname.slice(prefix.length)
    if (path === '/' || path === '/ui') return response.writeHead(302, { Location: path === '/' ? 'ui/' : `${prefix}/ui/` }).end()
    if (path.startsWith('/ui/')) return asset(path.slice(4), response)
    let text = ''
    for await (const chunk of request) text += chunk
    const body = text ? JSON.parse(text) : null
    if (request.method !== 'GET') mock.requests.push({ method: request.method, path: path.slice(8), plan: url.searchParams.has('plan'), query: Object.fromEntries(url.searchParams), body, headers: request.headers })
    try {
      const answer = await api(mock, request.method, path.slice(8), url.searchParams, body, response)
      if (answer !== undefined) response.writeHead(200, { 'Content-Type': 'application/json' }).end(JSON.stringify(answer))
    } catch (error) {
      if (!(error instanceof Refused)) throw error
      response.writeHead(error.status, { 'Content-Type': 'application/json' }).end(JSON.stringify(error.body))
    }
  })
  await new Promise(done => server.listen(port, '127.0.0.1', done))
  mock.url = `http://127.0.0.1:${server.address().port}${prefix}/ui/`
  mock.stop = () => {
    server.closeAllConnections()
    return new Promise(done => server.close(done))
  }
  return mock
}

function asset(path, response) {
  const file = join(ASSETS, path)
  if (path && existsSync(file) && statSync(file).isFile()) {
    response.writeHead(200, { 'Content-Type': TYPES[extname(file)], 'Content-Security-Policy': POLICY, 'X-Content-Type-Options': 'nosniff', 'Cache-Control': 'no-cache' })
    return createReadStream(file).pipe(response)
  }
  const up = '../'.repeat(path.split('/').length - 1) || './'
  response.writeHead(200, { 'Content-Type': TYPES['.html'], 'Content-Security-Policy': POLICY, 'Referrer-Policy': 'no-referrer' })
  response.end(readFileSync(join(ASSETS, 'index.html'), 'utf8').replace('<base href="./">', `<base href="${up}">`))
}

const wait = ms => new Promise(done => setTimeout(done, ms))
const preview = record => ({ ...record, value: typeof record.value === 'string' ? record.value.slice(0, 4096) : record.value, value_hex: record.value_hex?.slice(0, 8192), value_cut: record.value_bytes > 4096 })

function page(rows, name, query) {
  const limit = Number(query.get('limit') ?? 100)
  const after = query.get('after')
  const from = after === null ? 0 : rows.findIndex(row => String(row[name]) === after) + 1
  const shown = rows.slice(from, from + limit)
  return { total: rows.length, next: from + limit < rows.length ? shown.at(-1)[name] : null, shown }
}

async function api(mock, method, path, query, body, response) {
  const empty = mock.scene === 'new'
  const all = empty ? mock.created : [...answers.topics, ...mock.created]
  if (path === 'session') {
    const locked = mock.scene === 'locked'
    if (method === 'POST') {
      if (body.password !== 'right') throw new Refused(401, 'SASL_AUTHENTICATION_FAILED', 'Name or password is wrong.')
      mock.user = body.user
    }
    if (method === 'DELETE') mock.user = null
    return { user: mock.user, may_change: !locked || mock.user !== null, why_not: locked && !mock.user ? 'Log in to change something.' : null, logins: locked }
  }
  if (method !== 'GET') return change(mock, method, path, query, body)
  if (path === 'cluster') {
    if (!empty) return { ...answers.cluster, rates: answers.rates(mock.looks++) }
    return { ...answers.cluster, topics: 0, partitions: 0, troubles: [], missing: [], moving: 0, moves: [], brokers: [{ ...answers.cluster.brokers[0], leaders: 0, replicas: 0, rack: null }], rates: { seconds: 2, in_bytes: 0, in_records: 0, out_bytes: 0, out_records: 0 }, acknowledged: { p50_us: null, p99_us: null }, kafka: '127.0.0.1:9092' }
  }
  if (path === 'topics') {
    const match = query.get('match') ?? ''
    const by = { bytes: 'bytes', rate: 'in_bytes' }[query.get('sort')]
    const rows = all.filter(({ name }) => name.includes(match))
    if (by) rows.sort((a, b) => (b[by] ?? -1) - (a[by] ?? -1))
    const { shown, ...more } = page(rows, 'name', query)
    return { ...more, topics: shown, near: rows.length === 0 && match.startsWith('ord') ? ['orders'] : [] }
  }
  if (path === 'groups') {
    const { shown, ...more } = page((empty ? [] : answers.groups).filter(({ group }) => group.includes(query.get('match') ?? '')), 'group', query)
    const why = 'they have another release, which does not tell others'
    return { ...more, groups: shown, ...(mock.scene === 'partial' && { missing: [1, 2].map(broker => ({ broker, address: null, why })) }) }
  }
  if (path === 'group') {
    const found = answers.groups.find(({ group }) => group === query.get('id'))
    if (!found) throw new Refused(404, 'GROUP_ID_NOT_FOUND', `There is no group ${query.get('id')}.`)
    if (found.group === 'billing') return answers.billing
    return { ...answers.billing, ...found, sentence: 'It keeps up.', members: answers.billing.members.slice(0, found.members), offsets: answers.billing.offsets.slice(2, 5) }
  }
  if (path === 'latency') return empty ? { ...answers.latency, sentence: 'Nothing was written in this time.', stages: [], total: null, breakdown: [], before: null } : { ...answers.latency, window: query.get('window') }
  if (path === 'access') return empty ? { logins: false, rules_hold: false, total_users: 0, users: [], total_rules: 0, rules: [] } : answers.access
  if (path === 'changes') return empty ? { changes: [] } : answers.changes
  if (path === 'slow') return empty ? { batches: [] } : answers.slow
  if (path === 'cores') return answers.cores
  if (path === 'query') {
    const q = query.get('q')
    const bad = q.indexOf('((')
    return { terms: bad < 0 ? q.split(/ (?![^"]*"(?:[^"]*"[^"]*")*[^"]*$)/).map(word => word.replace(/^key:/, 'key is ').replace(/^value\.(\S+?)([<>=])/, 'value.$1 $2 ')) : [], error: bad < 0 ? null : { at: bad, message: 'A word cannot begin with a bracket' } }
  }
  const [, name, rest = ''] = /^topics\/([^/]+)\/?(.*)$/.exec(path) ?? []
  const topic = all.find(row => row.name === decodeURIComponent(name ?? ''))
  if (!topic) throw new Refused(404, 'UNKNOWN_TOPIC_OR_PARTITION', `There is no topic ${decodeURIComponent(name ?? path)}.`, 'It may have been deleted.')
  const records = { 'returns-dead-letters': [], audit: answers.strangers }[topic.name] ?? answers.records
  if (rest === '') {
    const about = answers.about(topic)
    return { ...about, configs: about.configs.map(setting => (mock.changed.has(setting.name) ? { ...setting, value: mock.changed.get(setting.name), is_default: false } : setting)) }
  }
  if (rest === 'timeline') return answers.timeline(records, Number(query.get('from')), Number(query.get('to')), Number(query.get('bars')))
  if (rest === 'partitions') {
    const { shown, ...more } = page(answers.partitions(topic), 'partition', query)
    return { ...more, partitions: shown }
  }
  if (rest === 'records') {
    const limit = Number(query.get('limit') ?? 50)
    const from = Number(query.get('cursor')?.split(':')[1] ?? 0)
    const fits = records.filter(({ partition }) => !query.get('partition') || String(partition) === query.get('partition'))
    const shown = fits.slice(from, from + limit).map(preview)
    return { records: shown, next: from + limit < fits.length ? `0:${from + limit}` : null, looked_at: { records: limit, bytes: 40_000 }, ends: [{ partition: 0, log_start: '0', high_watermark: records.length ? '91204131' : '0' }], isolation: 'read_committed' }
  }
  const one = /^records\/(\d+)\/(\d+)(\/value)?$/.exec(rest)
  if (one) {
    // What one follows is younger than all that was recorded.
    const index = BigInt(one[2]) > 91_204_131n ? 0 : records.findIndex(record => String(record.partition) === one[1] && record.offset === one[2])
    if (index < 0) throw new Refused(404, 'OFFSET_OUT_OF_RANGE', 'This offset is gone: the log starts at 81,000,000.')
    if (one[3]) return void response.writeHead(200, { 'Content-Type': 'application/octet-stream', 'Content-Disposition': 'attachment' }).end(records[index].value ?? '')
    const same = records.filter(({ partition }) => partition === records[index].partition)
    const mine = same.indexOf(records[index])
    return { ...records[index], partition: Number(one[1]), offset: one[2], previous: same[mine + 1]?.offset ?? null, next: same[mine - 1]?.offset ?? null, read_by: [{ group: 'audit', committed: '91204200', has_read: true }, { group: 'billing', committed: '87099800', has_read: false }] }
  }
  if (rest === 'search' || rest === 'follow') return void events(mock, rest, query, records, response)
  throw new Refused(404, 'UNKNOWN', `There is no ${path}.`)
}

async function events(mock, kind, query, records, response) {
  response.writeHead(200, { 'Content-Type': 'text/event-stream' })
  const tell = (event, data) => response.write(`event: ${event}\ndata: ${JSON.stringify(data)}\n\n`)
  const gone = () => response.destroyed || response.writableEnded
  if (kind === 'follow') {
    mock.followers += 1
    response.on('close', () => { mock.followers -= 1 })
    for (let sent = 0; !gone();) {
      for (const end = Math.min(sent + 5, mock.liveRecords); sent < end; sent += 1) tell('hit', { ...preview(records[sent % records.length]), offset: String(91_204_200 + sent), timestamp: answers.NOW + sent * 20 })
      tell('progress', { records: 1200, shown: 5 })
      await wait(100)
    }
    return
  }
  const wanted = /key:(\S+)/.exec(query.get('q'))?.[1]
  const hits = query.get('q').includes('nothing') ? [] : records.filter(({ key }) => !wanted || key === wanted)
  if (query.get('q').includes('slow')) {
    for (let part = 0.02; !gone(); part = Math.min(part + 0.01, 0.9)) {
      tell('progress', { records: String(Math.round(8_200_000 * part)), bytes: 3.3e9 * part, back_to_ms: answers.NOW - 55_000, part, hits: 0 })
      await wait(50)
    }
    return
  }
  for (const hit of hits.slice(0, 60)) tell('hit', preview(hit))
  tell('progress', { records: '3100000', bytes: 1_270_000_000, back_to_ms: answers.NOW - 55_000, part: 0.38, hits: hits.length })
  tell('end', query.get('cursor') || hits.length === 0 ? { why: 'all', cursor: null, records: '8412090' } : { why: 'bytes', cursor: '3:7', records: '3100000' })
  response.end()
}

function change(mock, method, path, query, body) {
  const plan = query.has('plan')
  if (path === 'topics') {
    if (answers.topics.some(({ name }) => name === body.name)) throw new Refused(409, 'TOPIC_ALREADY_EXISTS', `There is a topic ${body.name} already.`, 'Choose another name.')
    if (!plan) mock.created.push({ ...answers.topics.find(({ name }) => name === 'returns-dead-letters'), name: body.name, partitions: body.partitions })
    return { done: !plan, command: `millctl topic create ${body.name} --partitions ${body.partitions} --replication-factor ${body.replication_factor}` }
  }
  if (path === 'group/reset') {
    const rows = answers.billing.offsets.filter(({ partition }) => !body.partitions || body.partitions.includes(partition)).map(({ topic, partition, committed }) => ({ topic, partition, from: committed, to: body.to === 'latest' ? '91204131' : '81000000', next: body.to === 'latest' ? null : preview(answers.records[partition]) }))
    if (!plan && body.plan !== 'f3a9') throw new Refused(409, 'PLAN_CHANGED', 'Something has changed since the plan was made.', 'Look at the new plan.')
    return { done: !plan, rows, plan: 'f3a9', command: `millctl group reset-offsets ${query.get('id')} --topic ${body.topic} --to-${body.to}${plan ? '' : ' --execute'}` }
  }
  if (path === 'group') return { done: !plan, command: `millctl group delete ${query.get('id')}` }
  const [, name, rest] = /^topics\/([^/]+)\/?(.*)$/.exec(path)
  if (rest === 'records') return plan ? { done: false, command: `printf '%s\\n' '${body.value}' | millctl produce ${name}` } : { done: true, partition: 3, offset: '91204132', command: null }
  if (method === 'DELETE') {
    if (body.name !== name) throw new Refused(400, 'INVALID_REQUEST', 'The name is another one.')
    return { done: !plan, command: `millctl topic delete ${name}` }
  }
  if (!plan) for (const [setting, value] of Object.entries(body.configs ?? {})) mock.changed.set(setting, value)
  const settings = Object.entries(body.configs ?? {}).map(([setting, value]) => (value === null ? `--reset ${setting}` : `--config ${setting}=${value}`))
  return { done: !plan, command: `millctl topic alter ${name} ${[...settings, body.partitions && `--partitions ${body.partitions}`].filter(Boolean).join(' ')}` }
}

if (process.argv[1] === fileURLToPath(import.meta.url)) {
  const option = (name, normal) => (process.argv.includes(name) ? process.argv[process.argv.indexOf(name) + 1] : normal)
  const mock = await start({ port: Number(option('--port', 8080)), scene: option('--scene', 'busy') })
  console.log(mock.url)
}
