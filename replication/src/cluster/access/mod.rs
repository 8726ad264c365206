//! Users, access control lists and quotas.
//!
//! They are replicated and published with the rest of the image, so every serving broker has them.
//! As elsewhere, policy is checked before the command is built: which hosts and quota keys are
//! valid, and how strong a password must be.
//!
//! **Invariant:** the ACL changes of one command are atomic.
//! **Invariant:** two images with the same [`Cluster::acls_version`] have the same ACLs.

mod acl;
mod credential;
mod image;
mod plan;
mod quota;

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::sync::Arc;

use millrace_model::ErrorCode;

pub use acl::{
    Acl, AclFilter, MAX_ACL_TEXT_LEN, Operation, PatternFilter, PatternType, Permission,
    ResourceType,
};
pub use credential::{CredentialChange, ScramCredential, ScramMechanism, UserCredential};
pub use quota::{EntityName, QuotaAmount, QuotaChange, QuotaEntity, QuotaValue};

pub(super) use image::AccessImage;

use super::{Applied, Changed, Cluster, CommandResult, reject};
use crate::metadata::Rejection;
use crate::quorum::Index;

/// Maximum number of ACLs. Each takes a few hundred bytes in every snapshot and on every shard.
pub const MAX_ACLS: usize = 50_000;

/// Maximum number of users with a password, which take a few MB in each snapshot.
pub const MAX_USERS: usize = 10_000;

/// Maximum number of users, clients and addresses with quotas.
pub const MAX_QUOTA_ENTITIES: usize = 10_000;

/// Maximum number of filters per command that can match several ACLs. Each scans all ACLs on every
/// broker.
const MAX_WIDE_FILTERS: usize = 200;

/// Maximum size of the ACLs that one command removes. They are listed in the response, which is
/// sent between brokers.
const MAX_REMOVED_LEN: usize = 2 << 20;

/// Size of an ACL in a response, excluding its strings.
const ACL_LEN: usize = 40;

/// The users, ACLs and quotas of the cluster. Each collection is copy-on-write.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Access {
    acls: Arc<BTreeSet<Arc<Acl>>>,
    /// Index of the command that last changed the ACLs, or zero if there are no ACLs.
    acls_version: Index,
    users: Arc<BTreeMap<Arc<str>, Arc<[UserCredential]>>>,
    quotas: Arc<BTreeMap<QuotaEntity, Vec<QuotaValue>>>,
}

impl Cluster {
    /// Returns the ACLs in a fixed order.
    pub fn acls(&self) -> impl ExactSizeIterator<Item = &Arc<Acl>> {
        self.access.acls.iter()
    }

    /// Returns a version that identifies the current set of ACLs.
    #[must_use]
    pub fn acls_version(&self) -> u64 {
        self.access.acls_version.0
    }

    /// Returns the users and their credentials, ordered by name.
    pub fn users(&self) -> impl ExactSizeIterator<Item = (&str, &[UserCredential])> {
        let users = self.access.users.iter();
        users.map(|(name, credentials)| (&**name, &**credentials))
    }

    /// Returns a user's credentials, which are empty if the user does not exist.
    #[must_use]
    pub fn credentials(&self, user: &str) -> &[UserCredential] {
        self.access.credentials(user)
    }

    /// Returns a user's credential for `mechanism`.
    #[must_use]
    pub fn credential(&self, user: &str, mechanism: ScramMechanism) -> Option<&ScramCredential> {
        let mut credentials = self.access.credentials(user).iter();
        let found = credentials.find(|entry| entry.mechanism == mechanism)?;
        Some(&found.credential)
    }

    /// Returns the quotas, ordered by entity.
    pub fn quotas(&self) -> impl ExactSizeIterator<Item = (&QuotaEntity, &[QuotaValue])> {
        let quotas = self.access.quotas.iter();
        quotas.map(|(entity, values)| (entity, values.as_slice()))
    }

    pub(super) fn alter_acls(
        &mut self,
        index: Index,
        remove: &[AclFilter],
        add: &[Acl],
    ) -> Result<Applied, Rejection> {
        add.iter().try_for_each(Acl::check)?;
        check_wide_filters(remove)?;
        let current = &self.access.acls;
        let matched: Vec<Vec<&Arc<Acl>>> = remove
            .iter()
            .map(|it| self.access.matching_acls(it))
            .collect();
        check_len(&matched)?;
        let mut next = BTreeSet::clone(current);
        for acl in matched.iter().flatten() {
            next.remove(*acl);
        }
        next.extend(add.iter().cloned().map(Arc::new));
        if next.len() > MAX_ACLS.max(current.len()) {
            return reject(
                ErrorCode::PolicyViolation,
                format!("a cluster may have at most {MAX_ACLS} ACLs"),
            );
        }
        let to_owned = |acls: &Vec<&Arc<Acl>>| acls.iter().map(|acl| Acl::clone(acl)).collect();
        let response = match remove.is_empty() {
            true => CommandResult::Done,
            false => CommandResult::AclsRemoved(matched.iter().map(to_owned).collect()),
        };
        if next == **current {
            let changes = Vec::new();
            return Ok(Applied { response, changes });
        }
        self.access.acls_version = match next.is_empty() {
            true => Index::ZERO,
            false => index,
        };
        self.access.acls = Arc::new(next);
        let changes = vec![Changed::Acls];
        Ok(Applied { response, changes })
    }

    pub(super) fn alter_user(
        &mut self,
        name: &str,
        changes: &[CredentialChange],
    ) -> Result<Applied, Rejection> {
        credential::check_user(name)?;
        let current = self.access.credentials(name);
        let mut next: BTreeMap<ScramMechanism, ScramCredential> = current
            .iter()
            .map(|entry| (entry.mechanism, entry.credential.clone()))
            .collect();
        for CredentialChange {
            mechanism,
            credential,
        } in changes
        {
            match credential {
                Some(credential) => {
                    credential.check(*mechanism)?;
                    next.insert(*mechanism, credential.clone());
                }
                None if next.remove(mechanism).is_none() => {
                    return reject(
                        ErrorCode::ResourceNotFound,
                        format!("user `{name}` has no password for this mechanism"),
                    );
                }
                None => {}
            }
        }
        let next: Arc<[UserCredential]> = next
            .into_iter()
            .map(|(mechanism, credential)| UserCredential {
                mechanism,
                credential,
            })
            .collect();
        if *next == *current {
            return Ok(Applied::done(Vec::new()));
        }
        if current.is_empty() && self.access.users.len() >= MAX_USERS {
            return reject(
                ErrorCode::PolicyViolation,
                format!("a cluster may have at most {MAX_USERS} users with passwords"),
            );
        }
        let mut changes = vec![Changed::User(name.to_owned())];
        if next.is_empty() && self.remove_tokens(|token| token.owner == name) {
            changes.push(Changed::Tokens);
        }
        let users = Arc::make_mut(&mut self.access.users);
        match next.is_empty() {
            true => users.remove(name),
            false => users.insert(name.into(), next),
        };
        Ok(Applied::done(changes))
    }

    pub(super) fn alter_quotas(
        &mut self,
        entity: &QuotaEntity,
        changes: &[QuotaChange],
    ) -> Result<Applied, Rejection> {
        entity.check()?;
        let current = self.access.quotas.get(entity);
        let mut next: BTreeMap<String, QuotaAmount> = current
            .into_iter()
            .flatten()
            .map(|value| (value.key.clone(), value.amount))
            .collect();
        for QuotaChange { key, amount } in changes {
            match amount {
                Some(amount) => next.insert(key.clone(), *amount),
                None => next.remove(key),
            };
        }
        let next = next.into_iter();
        let next: Vec<_> = next
            .map(|(key, amount)| QuotaValue { key, amount })
            .collect();
        quota::check_values(&next)?;
        if next.as_slice() == current.map_or(&[][..], Vec::as_slice) {
            return Ok(Applied::done(Vec::new()));
        }
        if current.is_none() && self.access.quotas.len() >= MAX_QUOTA_ENTITIES {
            return reject(
                ErrorCode::PolicyViolation,
                format!(
                    "at most {MAX_QUOTA_ENTITIES} users, clients and addresses may have quotas"
                ),
            );
        }
        let quotas = Arc::make_mut(&mut self.access.quotas);
        match next.is_empty() {
            true => quotas.remove(entity),
            false => quotas.insert(entity.clone(), next),
        };
        Ok(Applied::done(vec![Changed::Quotas(entity.clone())]))
    }
}

impl Access {
    /// Returns the changes from this state to a later one.
    pub(super) fn changes_to(&self, newer: &Self) -> Vec<Changed> {
        let mut changes = Vec::new();
        if self.acls != newer.acls {
            changes.push(Changed::Acls);
        }
        let users = differences(&self.users, &newer.users);
        changes.extend(users.map(|name| Changed::User(name.to_string())));
        let quotas = differences(&self.quotas, &newer.quotas);
        changes.extend(quotas.cloned().map(Changed::Quotas));
        changes
    }

    fn credentials(&self, user: &str) -> &[UserCredential] {
        self.users
            .get(user)
            .map_or(&[], |credentials| &**credentials)
    }

    fn matching_acls(&self, filter: &AclFilter) -> Vec<&Arc<Acl>> {
        match filter.single_match() {
            Some(acl) => self.acls.get(&acl).into_iter().collect(),
            None => self.acls.iter().filter(|acl| filter.matches(acl)).collect(),
        }
    }
}

/// Returns the keys whose values differ or that are in only one of the maps.
fn differences<'a, K: Ord, V: PartialEq>(
    before: &'a Arc<BTreeMap<K, V>>,
    after: &'a Arc<BTreeMap<K, V>>,
) -> impl Iterator<Item = &'a K> {
    let is_same = Arc::ptr_eq(before, after);
    let removed = before.keys().filter(|key| !after.contains_key(key));
    let changed = after
        .iter()
        .filter(|(key, value)| before.get(key) != Some(value));
    let keys = removed.chain(changed.map(|(key, _)| key));
    keys.take_while(move |_| !is_same)
}

fn check_wide_filters(filters: &[AclFilter]) -> Result<(), Rejection> {
    let wide = filters
        .iter()
        .filter(|filter| filter.single_match().is_none());
    match wide.count() <= MAX_WIDE_FILTERS {
        true => Ok(()),
        false => reject(
            ErrorCode::InvalidRequest,
            format!(
                "a request may have at most {MAX_WIDE_FILTERS} filters that can match several ACLs: split the request"
            ),
        ),
    }
}

fn check_len(matched: &[Vec<&Arc<Acl>>]) -> Result<(), Rejection> {
    let rules = matched.iter().flatten();
    let len: usize = rules.map(|acl| ACL_LEN + acl.text_len()).sum();
    match len <= MAX_REMOVED_LEN {
        true => Ok(()),
        false => reject(
            ErrorCode::InvalidRequest,
            "the filters match more ACLs than fit in one response: split the request",
        ),
    }
}
