// The page of Kafka Connect's connectors and tasks.

import { at, get } from './api.js'
import { h } from './dom.js'
import { clusterHead, empty, state, strange, table } from './parts.js'

const EVERY_MS = 5000

const hasFailed = row => [row.connector, ...row.tasks].some(part => part.state === 'FAILED')
const status = part => state(part.state, part.state.toLowerCase())
const worker = part => strange(part.worker_id ?? '–')
const counts = tasks => [...Map.groupBy(tasks, task => task.state)].map(([name, all]) => [state(name, `${all.length} ${name.toLowerCase()}`), ' '])

const tasksOf = row => h('section', h('h2', 'Tasks of ', strange(row.name, 80)),
  row.tasks.length === 0 ? empty('No tasks.') : table({
    label: 'Tasks', rows: row.tasks, key: task => task.id,
    columns: [
      { label: 'Task', id: true, cell: task => task.id },
      { label: 'State', cell: status },
      { label: 'Worker', wide: true, mono: true, cell: worker },
    ],
  }),
  hasFailed(row) && h('p.soft', 'See the worker\u2019s log for the cause. Stack traces are not shown, because they can contain credentials.'))

export async function connectors(page) {
  page.source = 'connectors'
  await page.live(EVERY_MS, async () => {
    const answer = await get('connectors', page.signal)
    const rows = answer.connectors.toSorted((a, b) => hasFailed(b) - hasFailed(a))
    const chosen = rows.find(row => row.name === page.query.get('name')) ?? rows[0]
    page.show('Connectors', clusterHead('connectors'),
      !chosen ? empty(answer.configured ? 'Kafka Connect has no connectors.' : 'To list connectors, set console.connect.url to the URL of a Kafka Connect worker.') : table({
        label: 'Connectors', rows, key: row => row.name, href: row => at('connectors', { name: row.name }), chosen: row => row === chosen,
        columns: [
          { label: 'Connector', wide: true, cell: row => strange(row.name, 80) },
          { label: 'Type', cell: row => strange(row.type ?? '–') },
          { label: 'State', cell: row => status(row.connector) },
          { label: 'Tasks', id: true, cell: row => (row.tasks.length > 0 ? counts(row.tasks) : '–') },
          { label: 'Worker', minor: true, mono: true, cell: row => worker(row.connector) },
        ],
      }),
      chosen && tasksOf(chosen))
  })
}
