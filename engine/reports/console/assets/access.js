// The page of users and ACLs, and the forms that change them.

import { at, get } from './api.js'
import { h } from './dom.js'
import { many } from './format.js'
import { clusterHead, command, deed, empty, field, notice, state, strange, table } from './parts.js'
import { go, say } from './router.js'
import { actions, refused, session } from './session.js'

const EVERY_MS = 10_000
const OPERATIONS = ['Read', 'Write', 'Create', 'Delete', 'Alter', 'Describe', 'DescribeConfigs', 'AlterConfigs', 'ClusterAction', 'IdempotentWrite', 'All']
const FORMS = new Map([
  ['create-user', ['Create a user', createUser]],
  ['password', ['Change a password', changePassword]],
  ['delete-user', ['Delete a user', deleteUser]],
  ['add-acl', ['Add an ACL', addAcl]],
  ['remove-acl', ['Remove an ACL', removeAcl]],
])

const link = (label, query) => session.state.may_change && h('a.button.small', { href: at('access', query) }, label)
const aclOf = ({ text, ...acl }) => acl

export async function access(page) {
  page.source = 'access'
  await session.known
  const [title, form] = FORMS.get(page.query.get('do')) ?? []
  if (form) {
    page.keys.Escape = () => go('access')
    return page.show(title, h('section.narrow', h('h1', title), session.state.may_change ? form(await get('access', page.signal), page.query) : refused()))
  }
  await page.live(EVERY_MS, async () => {
    const { logins, rules_hold: hold, users, rules, total_users: allUsers, total_rules: allRules } = await get('access', page.signal)
    page.show('Users and ACLs',
      clusterHead('access', actions(h('a.button', { href: 'access?do=create-user' }, 'Create user'), h('a.button', { href: 'access?do=add-acl' }, 'Add ACL'))),
      h('p.sentence', logins ? 'Clients must authenticate, and ACLs determine their permissions.' : hold ? 'Authentication is not required, but ACLs apply to all clients.' : 'Authentication is not required, and all clients have full access.'),
      h('section', h('h2', many(allUsers, 'user')),
        users.length === 0 ? empty('No users. After you create the first one, clients must authenticate:', command('millctl user create admin --save admin.txt')) : table({
          label: 'Users', rows: users, key: row => row.name,
          columns: [
            { label: 'User', wide: true, cell: row => [strange(row.name), row.is_super_user && h('small.tag', 'super user')] },
            { label: 'Mechanisms', cell: row => h('span.soft', row.mechanisms.join(', ')) },
            { label: '', cell: ({ name }) => [link('Change password', { do: 'password', name }), ' ', link('Delete', { do: 'delete-user', name })] },
          ],
        })),
      h('section', h('h2', many(allRules, 'ACL')),
        rules.length === 0 ? empty(logins ? 'No ACLs, so only super users have access.' : 'No ACLs.') : table({
          label: 'ACLs', rows: rules, key: row => JSON.stringify(row),
          columns: [
            { label: 'ACL', wide: true, cell: row => strange(row.text, 400) },
            { label: '', cell: row => (row.permission === 'Deny' ? state('stuck', 'Deny') : state('fine', 'Allow')) },
            { label: '', cell: row => link('Remove', { do: 'remove-acl', ...aclOf(row) }) },
          ],
        }),
        command('millctl acl list')))
  })
}

const input = more => h('input', { autocomplete: 'off', spellcheck: 'false', ...more })
const select = values => h('select', values.map(value => h('option', { value }, value)))

/** Returns to the list. The change may have ended the session, or made a login necessary. */
const finish = message => async () => {
  say(message)
  await session.watch()
  await go('access')
}

/** Renders two password fields. `value()` is empty until they match. */
function newPassword() {
  const [first, second] = [0, 1].map(() => input({ type: 'password', autocomplete: 'new-password' }))
  const exposed = !isSecureContext && notice('warn', 'This page does not use TLS, so the password is sent unencrypted.')
  return { fields: [exposed, field('Password', first), field('Repeat the password', second, 'Both entries must match')], value: () => (first.value === second.value ? first.value : '') }
}

function createUser({ logins, total_users: users }) {
  const name = input()
  const password = newPassword()
  const admin = h('input', { type: 'checkbox', checked: !logins && users === 0 })
  return deed({
    label: () => 'Create the user',
    fields: [!logins && users === 0 && notice('warn', 'By default, all clients must authenticate as soon as the first user exists.'), field('Name', name), password.fields, h('label', admin, ' Grant all permissions')],
    wants: () => name.value.trim() && password.value() && { method: 'POST', path: 'users', body: { name: name.value.trim(), password: password.value(), admin: admin.checked } },
    done: finish('The user was created.'),
  })
}

function changePassword(_, query) {
  const name = query.get('name') ?? ''
  const password = newPassword()
  return deed({
    label: () => 'Change the password',
    fields: [h('p', 'The new password of ', h('b', strange(name)), ' applies to new connections and ends the user\u2019s console sessions.'), password.fields],
    wants: () => password.value() && { method: 'PATCH', path: 'users', body: { name, password: password.value() } },
    done: finish('The password was changed.'),
  })
}

function deleteUser(_, query) {
  const name = query.get('name') ?? ''
  const typed = input()
  return deed({
    label: () => 'Delete the user', danger: true,
    fields: [h('p', 'This deletes ', h('b', strange(name)), ' and closes the user\u2019s connections. The user\u2019s ACLs remain.'), field('Type the user\u2019s name', typed)],
    wants: () => ({ method: 'DELETE', path: 'users', body: { name } }),
    ready: () => typed.value === name,
    done: finish('The user was deleted.'),
  })
}

function addAcl() {
  const [user, name, host] = [input(), input(), input({ value: '*' })]
  const [permission, operation, type, pattern] = [['Allow', 'Deny'], OPERATIONS, ['topic', 'group', 'transactional-id', 'cluster'], ['literal', 'prefixed']].map(select)
  const wants = () => {
    const isCluster = type.value === 'cluster'
    name.disabled = pattern.disabled = isCluster
    const body = {
      principal: user.value.trim().replace(/^(User:)?/, 'User:'), permission: permission.value, operation: operation.value, host: host.value.trim(),
      resource_type: type.value, resource_name: isCluster ? 'kafka-cluster' : name.value.trim(), pattern_type: isCluster ? 'literal' : pattern.value,
    }
    return user.value.trim() && body.resource_name && { method: 'POST', path: 'acls', body }
  }
  return deed({
    label: () => 'Add the ACL', wants,
    fields: [
      field('User', user, '* matches all users'),
      h('div.side', field('Permission', permission), field('Operation', operation)),
      h('div.side', field('Resource type', type), field('Pattern type', pattern)),
      field('Resource name', name, 'The literal name * matches all resources of the type'),
      field('Host', host, 'A client address, a range such as 10.0.0.0/8, or *'),
    ],
    done: finish('The ACL was added.'),
  })
}

function removeAcl({ rules }, query) {
  const rule = rules.find(row => Object.entries(aclOf(row)).every(([name, value]) => query.get(name) === value))
  if (!rule) return notice('warn', 'There is no such ACL.', h('a.button', { href: 'access' }, 'Back'))
  return deed({
    label: () => 'Remove the ACL', danger: true,
    fields: [h('p.sentence', strange(rule.text, 400)), rule.principal === `User:${session.state.user}` && rule.permission === 'Allow' && notice('warn', 'This is one of your own permissions. You may be unable to restore it.')],
    wants: () => ({ method: 'DELETE', path: 'acls', body: aclOf(rule) }),
    done: finish('The ACL was removed.'),
  })
}
