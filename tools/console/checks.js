// What tests ask of a page.

import assert from 'node:assert/strict'
import { readFileSync } from 'node:fs'

export const { ok, equal, match, deepEqual } = assert

/** The deadline of every wait. It must exceed the console's longest retry delay of 30 s. */
export const LONGEST_WAIT_MS = 45_000

/** The text of an element, its white space folded. */
export const text = async (page, where = 'main') => (await page.locator(where).first().innerText()).replace(/\s+/g, ' ').trim()

/** Waits until the page says this. */
export async function says(page, what, where = 'main') {
  await page.locator(where).filter({ hasText: what }).first().waitFor({ timeout: LONGEST_WAIT_MS }).catch(async () => {
    throw new Error(`${page.url()} does not say ${what}, but: ${(await page.locator(where).allInnerTexts().catch(() => [])).join(' | ').replace(/\s+/g, ' ').slice(0, 1500)}`)
  })
}

/** The data rows of a table. Record lists also have a date row as soon as midnight has passed. */
export const rows = (page, label) => page.locator(`table[aria-label="${label}"] tbody tr:not(.date)`)

/** Waits for `look` to become true. */
export async function until(look, what) {
  for (const end = Date.now() + LONGEST_WAIT_MS; Date.now() < end;) {
    if (await look()) return
    await new Promise(done => setTimeout(done, 50))
  }
  throw new Error(`it never came: ${what}`)
}

/** Runs an action that reloads the screen, and waits until the element has been replaced. */
export async function replacing(locator, action) {
  const element = await locator.elementHandle()
  await action(locator)
  await until(() => element.evaluate(node => !node.isConnected), `the replacement of ${locator}`)
}

/** Simulates a background tab, in which the console does not refresh its screen. */
export const setHidden = (page, value) => page.evaluate(value => {
  Object.defineProperty(document, 'hidden', { configurable: true, value })
  document.dispatchEvent(new Event('visibilitychange'))
}, value)

/** Runs an action, and waits for its notification. The page records it, because it disappears after 4 s. */
export async function notifies(page, message, action) {
  const messages = await page.evaluateHandle(() => {
    const shown = []
    new MutationObserver(() => {
      const node = document.querySelector('.said')
      if (node?.checkVisibility()) shown.push(node.innerText)
    }).observe(document.body, { childList: true })
    return shown
  })
  await action()
  await until(async () => (await messages.jsonValue()).some(shown => shown.includes(message)), message)
}

/** Clicks a copy button, and returns the text once it has reached the clipboard. */
export async function copyWith(page, name) {
  await page.evaluate(() => navigator.clipboard.writeText(''))
  await page.getByRole('button', { name }).click()
  await until(() => copied(page), `the text of ${name}`)
  return copied(page)
}

export const copied = page => page.evaluate(() => navigator.clipboard.readText())

/** Nothing of the page stands outside of it, and no value was forgotten. */
export async function sound(page) {
  const found = await page.evaluate(() => ({
    wide: document.documentElement.scrollWidth - innerWidth,
    text: document.body.innerText,
    nameless: [...document.querySelectorAll('button, a[href], input, select, textarea')].filter(node => node.checkVisibility() && !(node.innerText || node.getAttribute('aria-label') || node.labels?.[0]?.innerText || node.title).trim()).map(node => node.outerHTML.slice(0, 200)),
  }))
  ok(found.wide <= 0, `${page.url()} is ${found.wide} px wider than the window`)
  const odd = /.{0,40}(?:undefined|NaN|\[object|Infinity|Invalid Date).{0,40}/.exec(found.text)
  ok(!odd, `${page.url()} says: ${odd?.[0]}`)
  deepEqual(found.nameless, [], 'these have no name')
}

/** Fails if axe finds an accessibility problem. */
export async function accessible(page, require) {
  if (!await page.evaluate(() => 'axe' in globalThis)) await page.evaluate(readFileSync(require.resolve('axe-core/axe.min.js'), 'utf8'))
  const violations = await page.evaluate(async () => (await globalThis.axe.run({ runOnly: ['wcag2a', 'wcag2aa', 'wcag21aa', 'best-practice'], resultTypes: ['violations'] })).violations)
  deepEqual(violations.map(({ id, nodes }) => `${page.url()}: ${id}: ${nodes[0].html.slice(0, 160)} ${nodes[0].failureSummary}`), [])
}
