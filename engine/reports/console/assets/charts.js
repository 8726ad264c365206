// Line charts and heat maps. Shapes are stretched to the available width, and labels are HTML, so
// that they keep their size on a phone. An axis has `at(value)` from 0 to 1, `ticks` and `label`.

import { h } from './dom.js'

const SIZE = 1000
const across = (axis, value) => (axis.at(value) * SIZE).toFixed(1)
const down = (axis, value) => ((1 - axis.at(value)) * SIZE).toFixed(1)
const clamped = part => Math.max(0, Math.min(1, part))

/** Returns a logarithmic axis between the powers of ten that enclose the values. */
export function logAxis(low, high, label) {
  const from = Math.floor(Math.log10(low))
  const to = Math.max(Math.ceil(Math.log10(high)), from + 1)
  const ticks = Array.from({ length: to - from + 1 }, (_, index) => 10 ** (from + index))
  return { ticks, label, at: value => clamped((Math.log10(value) - from) / (to - from)) }
}

/** Returns a linear axis with a tick at each multiple of `step`. */
export function linearAxis(from, to, step, label) {
  const ticks = []
  for (let tick = Math.ceil(from / step) * step; tick <= to; tick += step) ticks.push(tick)
  return { ticks, label, at: value => clamped((value - from) / (to - from)) }
}

/** Returns a linear axis from zero to a round number at or above the lines' highest value. */
export function valueAxis(lines, label) {
  const high = Math.max(4, ...lines.flatMap(({ points }) => points.map(point => point?.[1] ?? 0)))
  const power = 10 ** Math.floor(Math.log10(high / 4))
  const step = [1, 2, 5, 10].map(factor => factor * power).find(size => size * 4 >= high)
  return linearAxis(0, Math.ceil(high / step) * step, step, label)
}

/** Renders axes around the shapes. `describe(x)` returns the text for the pointer's position. */
function frame({ label, x, y, describe }, shapes, legend) {
  const point = event => {
    const { left, width } = event.currentTarget.getBoundingClientRect()
    event.currentTarget.closest('figure').querySelector('.readout').textContent = describe(clamped((event.clientX - left) / width))
  }
  const grid = [...x.ticks.map(tick => `M${across(x, tick)} 0V${SIZE}`), ...y.ticks.map(tick => `M0 ${down(y, tick)}H${SIZE}`)]
  return h('figure.chart', { 'aria-label': label },
    h('div.plot', { role: 'img', 'aria-label': label, onpointermove: point, onpointerdown: point },
      h('svg', { viewBox: `0 0 ${SIZE} ${SIZE}`, preserveAspectRatio: 'none' }, h('path.grid', { d: grid.join('') }), shapes),
      x.ticks.map(tick => h('span.x', { style: { left: `${x.at(tick) * 100}%` } }, x.label(tick))),
      y.ticks.map(tick => h('span.y', { style: { bottom: `${y.at(tick) * 100}%` } }, y.label(tick)))),
    h('figcaption', legend, h('span.readout')))
}

const nearest = (items, distance) => items.reduce((best, item) => (best && distance(best) <= distance(item) ? best : item), null)

/** Renders lines. Each has a `name`, a `look` (CSS classes) and `points`, where null is a gap. */
export function lineChart({ label, x, y, lines }) {
  // The empty segment draws a single point as a dot.
  const path = points => points.map((point, index) => (point ? `${points[index - 1] ? 'L' : 'M'}${across(x, point[0])} ${down(y, point[1])}h0` : '')).join('')
  const describe = place => {
    const [at] = nearest(lines.flatMap(({ points }) => points.filter(Boolean)), ([value]) => Math.abs(x.at(value) - place))
    const values = lines.flatMap(({ name, points }) => points.filter(point => point?.[0] === at).map(([, value]) => `${name} ${y.label(value)}`))
    return `${x.label(at)}: ${values.join(', ')}`
  }
  return frame({ label, x, y, describe },
    lines.map(({ look, points }) => h('path.series', { class: look, d: path(points) })),
    lines.map(({ name, look }) => h('span', h('span.swatch', { class: look }), h('bdi', name))))
}

const SHADES = 8

/**
 * Renders a heat map. A column has `from`, `to`, `text` and `counts`, where count `i` lies between
 * `bounds[i]` and `bounds[i + 1]`. Shades are logarithmic, so that single outliers stay visible.
 */
export function heatMap({ label, x, y, bounds, columns, amount }) {
  const most = Math.max(2, ...columns.flatMap(({ counts }) => counts))
  const shades = Array(SHADES).fill('')
  for (const { from, to, counts } of columns) {
    for (const [index, count] of counts.entries()) {
      if (count > 0) shades[Math.round((SHADES - 1) * Math.log(count) / Math.log(most))] += `M${across(x, from)} ${down(y, bounds[index])}H${across(x, to)}V${down(y, bounds[index + 1])}H${across(x, from)}z`
    }
  }
  const describe = place => nearest(columns, ({ from, to }) => Math.abs(x.at((from + to) / 2) - place)).text
  return frame({ label, x, y, describe },
    shades.map((d, shade) => d && h('path.cells', { d, opacity: 0.2 + 0.8 * shade / (SHADES - 1) })),
    h('span', '1', h('span.shades'), amount(most)))
}
