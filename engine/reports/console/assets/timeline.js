// A histogram of a topic's records over time. A click shows the records from that time, and a drag
// zooms in.

import { at, get, topicPath } from './api.js'
import { h } from './dom.js'
import { clock, count, lasting, many, moment } from './format.js'
import { missing } from './parts.js'
import { go } from './router.js'

const BARS = 90
const EVERY_MS = 10_000
const TALL = 32
/** The units of a relative time in `from`, in milliseconds. */
const BACK = { s: 1000, m: 60_000, h: 3_600_000, d: 86_400_000 }
const USUAL_MS = 600_000

/** Returns the span of the timeline, which starts somewhat before the page's records. */
function span({ from, over }) {
  const now = Date.now()
  const [, number, unit] = /^@(\d+)([smhd])$/.exec(from) ?? []
  if (number) return [now - number * BACK[unit], now]
  const [, start] = /^@(\d{12,})$/.exec(from) ?? []
  const length = Number(over) || USUAL_MS
  if (start) return [Number(start) - length / 10, Math.min(now, Number(start) + length)]
  return [now - length, now]
}

/** Renders the timeline. It refreshes itself and is hidden if there is no data. */
export function timeline(page, about, query) {
  const strip = h('div.timeline')
  strip.kept = true
  let drag = null
  const draw = answer => {
    const { from_ms: from, step_ms: step, records } = answer
    const most = Math.max(...records)
    if (!(most > 0)) return strip.replaceChildren()
    const bars = records.map((number, index) => number > 0 && `M${index + 0.1} ${TALL}v${-Math.max(1, (number / most) * TALL)}h.8V${TALL}z`).filter(Boolean).join('')
    const time = event => {
      const { left, width } = event.currentTarget.getBoundingClientRect()
      return from + Math.floor(Math.max(0, Math.min(0.9999, (event.clientX - left) / width)) * records.length) * step
    }
    const rate = (most * 1000) / step
    const says = h('span.soft', rate >= 1 ? `up to ${count(Math.round(rate))} records/s` : `up to ${many(most, 'record')} in ${lasting(step)}`)
    const usual = says.textContent
    const picture = h('svg', {
      viewBox: `0 0 ${records.length} ${TALL}`, preserveAspectRatio: 'none', role: 'img', 'aria-label': `Records since ${moment(from)}: ${usual}`,
      onpointerdown: event => { drag = time(event) },
      onpointermove: event => {
        const [here, index] = [time(event), Math.round((time(event) - from) / step)]
        says.textContent = drag !== null && drag !== here ? `${clock(Math.min(drag, here))} to ${clock(Math.max(drag, here) + step)}` : `${clock(here)}: ${count(records[index])} records in ${lasting(step)}`
      },
      onpointerleave: () => { says.textContent = usual; drag = null },
      onpointerup: event => {
        const [one, other] = [drag ?? time(event), time(event)].sort((a, b) => a - b)
        drag = null
        go(at(topicPath(about.name), { ...query, at: null, from: `@${one}`, over: other > one ? other - one + step : null }))
      },
    }, h('path', { d: bars }))
    strip.replaceChildren(picture, h('div.scale', h('span', moment(from)), says, h('span', moment(from + records.length * step))), ...[missing(answer)].filter(Boolean))
  }
  const look = async () => {
    if (drag !== null) return
    const [from, to] = span(query)
    draw(await get(at(topicPath(about.name, 'timeline'), { from, to, bars: BARS, partition: query.partition }), page.signal))
  }
  // The timeline is optional, so errors are ignored.
  page.live(EVERY_MS, () => look().catch(() => {}))
  return strip
}
