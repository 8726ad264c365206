//! The snapshot format of users, ACLs and quotas.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use millrace_model::ErrorCode;

use super::super::reject;
use super::{Access, Acl, QuotaEntity, QuotaValue, UserCredential, credential, quota};
use crate::metadata::Rejection;
use crate::quorum::Index;

/// Users, ACLs and quotas in their stored form.
#[derive(Default, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub(in crate::cluster) struct AccessImage {
    acls: Vec<Acl>,
    acls_version: u64,
    users: Vec<UserImage>,
    quotas: Vec<QuotaImage>,
}

#[derive(rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
struct UserImage {
    name: String,
    credentials: Vec<UserCredential>,
}

#[derive(rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
struct QuotaImage {
    entity: QuotaEntity,
    values: Vec<QuotaValue>,
}

impl Access {
    /// Returns the stored form, or `None` if it is empty, so that versions without access control
    /// can still read the snapshot.
    pub(in crate::cluster) fn to_image(&self) -> Option<AccessImage> {
        let is_empty = self.acls.is_empty() && self.users.is_empty() && self.quotas.is_empty();
        if is_empty {
            return None;
        }
        let users = self.users.iter();
        let users = users.map(|(name, credentials)| UserImage {
            name: name.to_string(),
            credentials: credentials.to_vec(),
        });
        let quotas = self.quotas.iter();
        let quotas = quotas.map(|(entity, values)| QuotaImage {
            entity: entity.clone(),
            values: values.clone(),
        });
        Some(AccessImage {
            acls: self.acls.iter().map(|acl| Acl::clone(acl)).collect(),
            acls_version: self.acls_version.0,
            users: users.collect(),
            quotas: quotas.collect(),
        })
    }

    /// Restores the state from its stored form, validating it as untrusted input.
    pub(in crate::cluster) fn from_image(image: AccessImage) -> Result<Self, Rejection> {
        image.acls.iter().try_for_each(Acl::check)?;
        let acls: BTreeSet<_> = image.acls.into_iter().map(Arc::new).collect();
        if acls.is_empty() != (image.acls_version == 0) {
            return invalid("the ACLs and their version are inconsistent");
        }
        let mut users = BTreeMap::new();
        for UserImage { name, credentials } in image.users {
            credential::check_user(&name)?;
            for entry in &credentials {
                entry.credential.check(entry.mechanism)?;
            }
            let is_sorted =
                credentials.is_sorted_by(|previous, next| previous.mechanism < next.mechanism);
            if credentials.is_empty() || !is_sorted {
                return invalid("a user has no password or a duplicate one");
            }
            users.insert(name.into(), credentials.into());
        }
        let mut quotas = BTreeMap::new();
        for QuotaImage { entity, values } in image.quotas {
            entity.check()?;
            quota::check_values(&values)?;
            if values.is_empty() {
                return invalid("a quota entity has no quotas");
            }
            quotas.insert(entity, values);
        }
        Ok(Self {
            acls: Arc::new(acls),
            acls_version: Index(image.acls_version),
            users: Arc::new(users),
            quotas: Arc::new(quotas),
        })
    }

    /// Passes each part of the state to `bytes` in a fixed order, for a fingerprint.
    pub(in crate::cluster) fn write_fingerprint(&self, mut bytes: impl FnMut(&[u8])) {
        for acl in &*self.acls {
            let kinds = [
                acl.resource.number(),
                acl.pattern.number(),
                acl.operation.number(),
                acl.permission.number(),
            ];
            bytes(&kinds.map(i8::cast_unsigned));
            for text in [&acl.name, &acl.principal, &acl.host] {
                bytes(text.as_bytes());
            }
        }
        for (name, credentials) in &*self.users {
            bytes(name.as_bytes());
            for entry in &**credentials {
                bytes(&entry.credential.stored_key);
            }
        }
        for values in self.quotas.values() {
            for value in values {
                bytes(value.key.as_bytes());
                bytes(&value.amount.get().to_bits().to_le_bytes());
            }
        }
    }
}

fn invalid<T>(reason: &str) -> Result<T, Rejection> {
    reject(ErrorCode::InvalidRequest, reason)
}
