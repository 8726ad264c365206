// The page of users and ACLs.

import { get } from './api.js'
import { h } from './dom.js'
import { many } from './format.js'
import { command, empty, state, strange, table } from './parts.js'

const EVERY_MS = 10_000

export async function access(page) {
  page.source = 'access'
  await page.live(EVERY_MS, async () => {
    const { logins, rules_hold: hold, users, rules, total_users: allUsers, total_rules: allRules } = await get('access', page.signal)
    page.show('Users and ACLs',
      h('div.head', h('h1', 'Users and ACLs'), h('nav.tabs', { 'aria-label': 'Cluster' }, h('a', { href: 'brokers' }, 'Brokers'), h('a', { href: 'access', 'aria-current': 'page' }, 'Users and ACLs'))),
      h('p.sentence', logins ? 'Clients must authenticate, and ACLs determine their permissions.' : hold ? 'Authentication is not required, but ACLs apply to all clients.' : 'Authentication is not required, and all clients have full access.'),
      h('section', h('h2', many(allUsers, 'user')),
        users.length === 0 ? empty('No users. After you create the first one, clients must authenticate:', command('millctl user create admin --save admin.txt')) : table({
          label: 'Users', rows: users, key: row => row.name,
          columns: [
            { label: 'User', wide: true, cell: row => [strange(row.name), row.is_super_user && h('small.tag', 'super user')] },
            { label: 'Mechanisms', cell: row => h('span.soft', row.mechanisms.join(', ')) },
          ],
        })),
      h('section', h('h2', many(allRules, 'ACL')),
        rules.length === 0 ? empty(logins ? 'No ACLs, so only super users have access.' : 'No ACLs.') : table({
          label: 'Rules', rows: rules, key: row => JSON.stringify(row),
          columns: [
            { label: 'Rule', wide: true, cell: row => strange(row.text, 400) },
            { label: '', cell: row => (row.permission === 'Deny' ? state('stuck', 'Deny') : state('fine', 'Allow')) },
          ],
        }),
        command('millctl acl list')))
  })
}
