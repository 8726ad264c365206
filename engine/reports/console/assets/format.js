// Formats numbers and times. One time zone applies to the whole page.

const DAYS = ['Sunday', 'Monday', 'Tuesday', 'Wednesday', 'Thursday', 'Friday', 'Saturday']
const two = number => String(number).padStart(2, '0')

/** Preferences stored in the browser, if storage is available. */
export const memory = {
  get(name) {
    try {
      return localStorage.getItem(`millrace.${name}`)
    } catch {
      return null
    }
  },
  set(name, value) {
    try {
      localStorage.setItem(`millrace.${name}`, value)
    } catch {
      // The page also works without storage.
    }
  },
}

export const zone = {
  utc: memory.get('zone') === 'utc',
  turn() {
    this.utc = !this.utc
    memory.set('zone', this.utc ? 'utc' : 'local')
  },
  /** `UTC`, `UTC+1`, `UTC-3:30`. */
  name(ms = Date.now()) {
    const minutes = this.utc ? 0 : -new Date(ms).getTimezoneOffset()
    if (minutes === 0) return 'UTC'
    const away = Math.abs(minutes)
    return `UTC${minutes < 0 ? '-' : '+'}${Math.floor(away / 60)}${away % 60 ? `:${two(away % 60)}` : ''}`
  },
}

function parts(ms, utc = zone.utc) {
  // Shift the date so that its UTC fields show the selected zone.
  const date = new Date(utc ? ms : ms - new Date(ms).getTimezoneOffset() * 60_000)
  return {
    day: `${date.getUTCFullYear()}-${two(date.getUTCMonth() + 1)}-${two(date.getUTCDate())}`,
    weekday: DAYS[date.getUTCDay()],
    clock: `${two(date.getUTCHours())}:${two(date.getUTCMinutes())}:${two(date.getUTCSeconds())}`,
    thousandths: String(date.getUTCMilliseconds()).padStart(3, '0'),
  }
}

// Records without a timestamp have -1.
const isTime = ms => Number.isFinite(ms) && ms !== -1 && Math.abs(ms) < 8.64e15

export const day = ms => (isTime(ms) ? parts(ms).day : 'no date')
export const clock = ms => (isTime(ms) ? parts(ms).clock : 'no time')
export const clockMs = ms => (isTime(ms) ? `${parts(ms).clock}.${parts(ms).thousandths}` : 'no time')
export const today = ms => day(ms) === day(Date.now())
/** Formats the time, with the date unless it is today. */
export const moment = ms => (today(ms) ? clock(ms) : `${day(ms)} ${clock(ms)}`)

/** Formats a tooltip with the time in both zones and its age. */
export function hover(ms) {
  if (!isTime(ms)) return 'This record says no time'
  const [here, there] = [parts(ms, false), parts(ms, true)]
  return `${here.weekday} ${here.day} ${here.clock}.${here.thousandths} here\n${there.day} ${there.clock}.${there.thousandths} UTC\n${ago(ms)}\n${ms}`
}

/** Formats a time for a date and time input, in the page's zone. */
export const forField = ms => (isTime(ms) ? `${parts(ms).day}T${parts(ms).clock}` : '')
/** Parses a date and time input into milliseconds since the epoch. */
export const fromField = text => (text ? Date.parse(zone.utc ? `${text}Z` : text) : NaN)

const plural = (count, word) => `${count} ${word}${count === 1 ? '' : 's'}`

/** `40 s`, `12 min`, `3 h 20 min`, `7 days`. */
export function lasting(ms) {
  if (ms >= 86_400_000 && ms % 86_400_000 === 0) return plural(ms / 86_400_000, 'day')
  if (ms === 60_000) return '1 min'
  if (ms === 3_600_000) return '1 h'
  const seconds = ms / 1000
  if (seconds < 1) return `${ms < 10 ? Math.round(ms * 10) / 10 : Math.round(ms)} ms`
  if (seconds < 10) return `${Math.round(seconds * 10) / 10} s`
  if (seconds < 120) return `${Math.floor(seconds)} s`
  const minutes = Math.floor(seconds / 60)
  if (minutes < 120) return `${minutes} min`
  if (minutes < 48 * 60) return minutes % 60 ? `${Math.floor(minutes / 60)} h ${minutes % 60} min` : `${minutes / 60} h`
  const days = Math.round(minutes / 144) / 10
  return plural(days >= 10 ? Math.round(days) : days, 'day')
}

export function ago(ms) {
  const past = Date.now() - ms
  if (Math.abs(past) < 1000) return 'just now'
  return past < 0 ? `in ${lasting(-past)}` : `${lasting(past)} ago`
}

/** Formats an integer with commas. Strings of any length remain exact. */
export const whole = number => String(typeof number === 'number' ? Math.round(number) : number).replace(/\B(?=(\d{3})+(?!\d))/g, ',')

const three = value => (value >= 100 ? String(Math.round(value)) : value >= 10 ? value.toFixed(1).replace(/\.0$/, '') : value.toFixed(2).replace(/\.?0+$/, ''))

function scaled(value, step, units) {
  let unit = 0
  while (value >= step * 0.9995 && unit < units.length - 1) {
    value /= step
    unit += 1
  }
  return [unit === 0 ? String(Math.round(value)) : three(value), units[unit]]
}

export const bytes = count => scaled(Number(count), 1000, ['B', 'KB', 'MB', 'GB', 'TB', 'PB', 'EB']).join('\u00a0')
export const count = number => (number < 100_000 ? whole(number) : scaled(number, 1000, ['', 'k', 'million', 'billion', 'trillion']).join('\u00a0').trim())

export function micros(us) {
  const [value, unit] = us < 1e3 ? [us, 'µs'] : us < 1e6 ? [us / 1e3, 'ms'] : [us / 1e6, 's']
  return `${three(value)}\u00a0${unit}`
}

/** Returns a human-readable form of a setting's value, or null if none is needed. */
export function meaning(name, value) {
  if (!/^-?\d{1,18}$/.test(value)) return null
  const number = Number(value)
  if (/\.ms$/.test(name)) {
    if (number < 0) return 'unlimited'
    if (number > 3.2e14) return 'effectively never'
    return number >= 1000 ? lasting(number) : null
  }
  if (/bytes$/.test(name)) {
    if (number < 0) return 'unlimited'
    if (number < 1024) return null
    for (const [size, unit] of [[2 ** 40, 'TiB'], [2 ** 30, 'GiB'], [2 ** 20, 'MiB'], [1024, 'KiB']]) if (number % size === 0) return `${number / size} ${unit}`
    return bytes(number)
  }
  return null
}

const UNITS = { ms: 1, s: 1000, min: 60_000, m: 60_000, h: 3_600_000, d: 86_400_000, day: 86_400_000, days: 86_400_000, kb: 1000, mb: 1e6, gb: 1e9, tb: 1e12, kib: 1024, mib: 2 ** 20, gib: 2 ** 30, tib: 2 ** 40 }

/** Converts `3 days` or `2 GiB` to milliseconds or bytes. Other text is returned unchanged. */
export function inUnits(name, text) {
  const [, number, unit] = /^\s*(\d+(?:\.\d+)?)\s*([a-z]+)\s*$/i.exec(text) ?? []
  const factor = UNITS[unit?.toLowerCase()]
  const isTime = factor && !/b$/i.test(unit)
  return factor && (isTime ? /\.ms$/ : /bytes$/).test(name) ? String(Math.round(number * factor)) : text.trim()
}

export const plurals = plural
/** `3 partitions`, `10,012 topics`. */
export const many = (number, word) => `${whole(number)} ${word}${number === 1 ? '' : 's'}`
