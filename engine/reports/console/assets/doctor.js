// The doctor page: the cluster's bottlenecks, with evidence and advice.

import { at, get } from './api.js'
import { h, prose } from './dom.js'
import { bytes, clock } from './format.js'
import { command, missing, notice } from './parts.js'
import { again } from './router.js'

const DEFAULT_SECONDS = 5

function finding({ cause, title, evidence, advice }, isObservation) {
  return h('section.finding', { key: cause },
    h('h2', title, isObservation && h('small.tag', 'not a bottleneck at this load')),
    evidence.map(({ broker, text }) => h('p', h('b', `Broker ${broker}: `), h('bdi', `${text}.`))),
    advice.length > 0 && h('ul', { 'aria-label': 'What to try' }, advice.map(line => h('li', prose(line)))))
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
    findings.map(each => finding(each, false)),
    result.observations?.map(each => finding(each, true)),
    command(`millctl doctor --seconds ${seconds}`))
}
