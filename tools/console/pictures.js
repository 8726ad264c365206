// Pictures of all screens, light and dark, wide and narrow, from recorded answers or a real cluster: to be looked at when a screen changes.

import { mkdirSync } from 'node:fs'
import { join } from 'node:path'
import { records } from './answers.js'

const place = `${records[1].partition}:${records[1].offset}`
export const SCREENS = {
  overview: '', topics: 'topics', records: 'topics/orders', record: `topics/orders?at=${place}`, search: 'topics/orders?q=key:user-17', partitions: 'topics/payments/partitions', many: 'topics/sensors.raw/partitions',
  'topic-groups': 'topics/orders/groups', settings: 'topics/orders/settings', change: 'topics/orders/settings?change=retention.ms', produce: 'topics/orders/produce', delete: 'topics/orders/delete', create: 'create-topic',
  groups: 'groups', group: 'group?id=billing', reset: 'group?id=billing&do=reset', latency: 'latency', brokers: 'brokers', access: 'access', strangers: 'topics/audit',
}
export const LOOKS = [['light', 1280, 800], ['dark', 1280, 800], ['light', 360, 740], ['dark', 360, 740]]

const LOOKED = 45

/** How a picture is waited for. The lines of the first page are of what it has seen itself. */
export const RECORDED = {
  screens: SCREENS,
  async settle(page, name) {
    await page.waitForTimeout(250)
    for (let look = 0; look < LOOKED && name === 'overview'; look += 1) {
      await page.clock.runFor(3000)
      await page.waitForTimeout(15)
    }
  },
}
export const REAL = {
  screens: { ...SCREENS, record: 'topics/orders?at=0:3' },
  settle: (page, name) => page.waitForTimeout(name === 'overview' ? 10_000 : 800),
}

export async function pictures(open, base, folder, { screens, settle }) {
  mkdirSync(folder, { recursive: true })
  for (const [colorScheme, width, height] of LOOKS) {
    const page = await open({ colorScheme, viewport: { width, height } })
    for (const [name, path] of Object.entries(screens)) {
      await page.goto(base + path)
      await page.locator('main h1').first().waitFor({ state: 'attached' })
      await settle(page, name)
      await page.screenshot({ path: join(folder, `${name}-${colorScheme}-${width}.png`), fullPage: width < 500 })
    }
    await page.context().close()
  }
}

/** The overview needs several samples before it shows rates and trends. */
const OVERVIEW_WAIT_MS = 25_000

/** Saves the overview of a running console as `overview.png`, for the manual. */
export async function overview(open, base, folder) {
  const page = await open({ colorScheme: 'light', timezoneId: 'UTC', viewport: { width: 1200, height: 730 }, deviceScaleFactor: 1.5 })
  await page.goto(base)
  await page.waitForTimeout(OVERVIEW_WAIT_MS)
  await page.screenshot({ path: join(folder, 'overview.png') })
}
