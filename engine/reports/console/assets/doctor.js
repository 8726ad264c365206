// The doctor page: the cluster's bottlenecks, with evidence and advice.

import { at, get } from './api.js'
import { h, prose } from './dom.js'
import { bytes, clock } from './format.js'
import { command, missing, notice } from './parts.js'
import { again } from './router.js'

const DEFAULT_SECONDS = 5

function finding({ cause, title, evidence, advice }) {
  return h('section.finding', { key: cause },
    h('h2', title),
    evidence.map(({ broker, text }) => h('p', h('b', `Broker ${broker}: `), h('bdi', `${text}.`))),
    h('ul', { 'aria-label': 'What to try' }, advice.map(line => h('li', prose(line)))))
}

export async function doctor(page) {
  const seconds = Number(page.query.get('seconds') ?? DEFAULT_SECONDS)
  page.source = at('doctor', { seconds })
  page.show('Doctor', h('div.head', h('h1', 'Doctor')), notice('plain', `Observing the cluster for ${seconds} s…`))
  const result = await get(page.source, page.signal)
  const { brokers, findings } = result
  const scope = brokers.length > 0 && `Observed ${brokers.length === 1 ? 'broker' : 'brokers'} ${brokers.join(', ')} for ${Math.round(result.seconds)} s until ${clock(Date.now())}: ${bytes(result.produced_bytes_per_second)}/s produced, ${bytes(result.consumed_bytes_per_second)}/s consumed.`
  page.show('Doctor',
    h('div.head', h('h1', 'Doctor'), h('button', { onclick: () => again() }, 'Observe again')),
    notice(findings.length + result.missing.length > 0 ? 'warn' : 'good', result.summary, scope),
    missing(result),
    findings.map(finding),
    command(`millctl doctor --seconds ${seconds}`))
}
