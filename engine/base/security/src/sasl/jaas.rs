//! The users of a JAAS configuration, whose passwords the broker has in clear text.

use ring::digest::{SHA256, digest};
use subtle::{Choice, ConstantTimeEq};

use crate::Secret;

/// Users and passwords from the broker's configuration. A name can have several passwords, because
/// each listener has its own list.
#[derive(Debug, Default)]
pub struct JaasUsers {
    users: Vec<(String, Secret)>,
    is_exclusive: bool,
}

impl JaasUsers {
    /// Creates the list from names and passwords.
    #[must_use]
    pub fn new<'a>(users: impl IntoIterator<Item = (&'a str, &'a str)>) -> Self {
        let mut users: Vec<_> = users.into_iter().collect();
        users.sort_unstable();
        users.dedup();
        let owned =
            |(name, password): (&str, &str)| (name.to_owned(), Secret::from(password.to_owned()));
        Self {
            users: users.into_iter().map(owned).collect(),
            is_exclusive: false,
        }
    }

    /// Restricts PLAIN to these users, as in Kafka. Has no effect if the list is empty.
    #[must_use]
    pub fn exclusive(self) -> Self {
        Self {
            is_exclusive: !self.is_empty(),
            ..self
        }
    }

    /// Returns whether the list has no users.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.users.is_empty()
    }

    /// Returns whether the list has this user.
    #[must_use]
    pub fn contains(&self, name: &str) -> bool {
        self.users.iter().any(|(user, _)| user == name)
    }

    /// Returns whether users that the cluster stores are excluded.
    pub(super) const fn is_exclusive(&self) -> bool {
        self.is_exclusive
    }

    /// Returns whether the password is the user's. The time reveals neither which users exist nor
    /// how much of the password matches, because all entries are compared by their hashes.
    pub(super) fn accepts(&self, name: &str, password: &Secret) -> bool {
        let hash = |bytes: &[u8]| digest(&SHA256, bytes);
        let (name, password) = (hash(name.as_bytes()), hash(password.expose()));
        let mut is_accepted = Choice::from(0);
        for (known_name, known_password) in &self.users {
            let is_user = hash(known_name.as_bytes()).as_ref().ct_eq(name.as_ref());
            let known_password = hash(known_password.expose());
            is_accepted |= is_user & known_password.as_ref().ct_eq(password.as_ref());
        }
        is_accepted.into()
    }

    /// Returns the passwords of a user. An empty password is never valid.
    pub(super) fn passwords_of(&self, name: &str) -> Vec<Secret> {
        let users = self.users.iter();
        let matching =
            users.filter(|(user, password)| user == name && !password.expose().is_empty());
        matching.map(|(_, password)| password.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_is_valid_for_its_own_user_only() {
        let users = JaasUsers::new([("a", "one"), ("b", "two"), ("a", "three"), ("a", "one")]);
        let accepts = |name, password: &str| users.accepts(name, &password.to_owned().into());
        assert!(accepts("a", "one") && accepts("a", "three") && accepts("b", "two"));
        for (name, password) in [("a", "two"), ("a", "on"), ("A", "one"), ("c", "one")] {
            assert!(!accepts(name, password), "{name}:{password}");
        }
        assert_eq!(users.passwords_of("a").len(), 2);
        assert!(!format!("{users:?}").contains("three"));
    }
}
