// The last hour: a heat map of one stage, the throughput and the lag of consumer groups.

import { at, get } from './api.js'
import { heatMap, linearAxis, lineChart, logAxis, valueAxis } from './charts.js'
import { h, seen } from './dom.js'
import { bytes, clock, count, many, micros } from './format.js'
import { empty, missing, notice } from './parts.js'
import { brokerIds, choices, coverage, header, quantile, scope, STAGES, topicFilter } from './stages.js'

const EVERY_MS = 10_000
const MINUTE_MS = 60_000
/** The lengths of the time axis in minutes. The default is the shortest that shows all data. */
const PERIODS = [4, 10, 20, 40, 60]
/** The current step has no rate until it is this old. */
const YOUNGEST_MS = 2000
/** There is one colour for each group. */
const GROUPS = 6

export async function latencyHistory(page) {
  const ids = brokerIds(page)
  await page.live(EVERY_MS, async () => {
    page.source = at('history', { stage: page.query.get('stage'), ...scope(page) })
    const [found, lags] = await Promise.all([get(page.source, page.signal), get('history/lag', page.signal).catch(error => ({ error }))])
    const age = found.now_ms + found.step_ms - Math.min(...Object.keys(found.steps).map(Number))
    const chosen = PERIODS.find(minutes => String(minutes) === page.query.get('minutes'))
    const time = timeAxis(found, chosen ?? PERIODS.find(minutes => minutes * MINUTE_MS >= age) ?? 60)
    page.show('Latency history',
      header(page, await ids, choices(page, 'Period', 'minutes', [['', 'all data'], ['10', '10 min'], ['60', 'hour']]), topicFilter(page)),
      missing(found.brokers),
      coverage(page, found.brokers.covered),
      h('section', h('h2', 'Latency over time'), choices(page, 'Stage', 'stage', ['total', ...STAGES].map(stage => [stage, stage]), 'total'), heat(found, time)),
      h('div.halves', rates(found, time, 'Bytes per second', 'bytes', bytes), rates(found, time, 'Records per second', 'records', count)),
      h('section', h('h2', 'Consumer lag'), lags.error ? notice('warn', lags.error.message, lags.error.hint) : [missing(lags), lag(lags.groups, time)]))
  })
}

/** Returns the axis, with the start of each step in `starts`. */
function timeAxis({ now_ms: now, step_ms: step }, minutes) {
  const span = minutes * MINUTE_MS
  const from = now - now % step + step - span
  const starts = Array.from({ length: span / step }, (_, index) => from + index * step)
  return { starts, ...linearAxis(from, from + span, minutes === 10 ? span / 5 : span / 4, ms => clock(ms).replace(/:00$/, '')) }
}

function heat({ steps, stage, step_ms: step, bounds_ns: nanos }, time) {
  const bounds = nanos.map(ns => ns / 1e3)
  const columns = time.starts.filter(from => steps[from]?.counts.some(Boolean)).map(from => {
    const { counts } = steps[from]
    const below = part => micros(quantile(counts.map((samples, index) => [bounds[index + 1], samples]), part))
    return { from, to: from + step, counts, text: `${clock(from)}: ${many(counts.reduce((a, b) => a + b), 'sample')}, p50 < ${below(0.5)}, p99 < ${below(0.99)}, max < ${below(1)}` }
  })
  if (columns.length === 0) return empty(`There are no samples of ${stage} in this period.`)
  const low = Math.min(...columns.map(({ counts }) => counts.findIndex(Boolean)))
  const high = Math.max(...columns.map(({ counts }) => counts.findLastIndex(Boolean)))
  return heatMap({ label: `Heat map of ${stage}`, x: time, y: logAxis(bounds[low], bounds[high + 1], micros), bounds, columns, amount: most => `${many(most, 'sample')} in ${step / 1000} s` })
}

function rates({ steps, now_ms: now, step_ms: step }, time, label, unit, format) {
  // The time before the first step may precede the recording, so it is not drawn as zero.
  const first = Math.min(...Object.keys(steps).map(Number))
  const starts = time.starts.filter(from => from >= first && now - from >= YOUNGEST_MS)
  const lines = [['produced', 'in'], ['consumed', 'out']].map(([name, way], index) => ({
    name, look: index === 0 ? 's0' : 's1 dashed',
    points: starts.map(from => [from + step / 2, 1000 * (steps[from]?.traffic[`${way}_${unit}`] ?? 0) / Math.min(step, now - from)]),
  }))
  return h('section', h('h2', label), starts.length === 0 ? empty('There was no traffic in this period.') : lineChart({ label, x: time, y: valueAxis(lines, format), lines }))
}

function lag(groups, time) {
  const all = Object.entries(groups).map(([group, samples]) => ({
    name: `${seen(group)}${time.starts.some(ms => samples[ms]?.partial) ? ' (incomplete)' : ''}`,
    peak: Math.max(...time.starts.map(ms => samples[ms]?.records ?? -1)),
    points: time.starts.map(ms => (samples[ms] ? [ms, samples[ms].records] : null)),
  })).filter(({ peak }) => peak >= 0)
  if (all.length === 0) return empty('There are no samples in this period. Lag is sampled every 30 s while records are produced or consumed.')
  const lines = all.toSorted((a, b) => b.peak - a.peak).slice(0, GROUPS).map((line, index) => ({ ...line, look: `s${index}` }))
  return [
    lineChart({ label: 'Consumer lag', x: time, y: valueAxis(lines, count), lines }),
    h('p.soft.small', `Records in partitions with a committed offset, over all brokers and topics, for up to ${GROUPS} groups with the most lag.`),
  ]
}
