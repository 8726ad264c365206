//! The `security` and `super.users` settings.

use std::collections::BTreeSet;

use millrace_security::Principal;
use millrace_security::rules::Policy;

use super::value::{Expected, Setting, is_none};

/// Whether clients must authenticate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Security {
    /// Authentication is required once the cluster has a user.
    Auto,
    /// Authentication is not required, and access rules are not enforced.
    Open,
    /// Authentication is not required, but access rules are enforced. An unauthenticated client is
    /// `User:ANONYMOUS`.
    Optional,
    /// Authentication is always required.
    Required,
}

impl Setting for Security {
    fn parse(text: &str) -> Result<Self, Expected> {
        match text.to_ascii_lowercase().as_str() {
            "auto" => Ok(Self::Auto),
            "open" => Ok(Self::Open),
            "optional" => Ok(Self::Optional),
            "required" => Ok(Self::Required),
            _ => Err("auto, open, optional or required".into()),
        }
    }

    fn text(&self) -> String {
        match self {
            Self::Auto => "auto",
            Self::Open => "open",
            Self::Optional => "optional",
            Self::Required => "required",
        }
        .to_owned()
    }
}

/// Users that are exempt from access rules.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SuperUsers(pub BTreeSet<Principal>);

impl Setting for SuperUsers {
    fn parse(text: &str) -> Result<Self, Expected> {
        if is_none(text) {
            return Ok(Self::default());
        }
        Policy::parse_super_users(text)
            .map(Self)
            .map_err(|error| format!("none, or User:alice;User:bob; {error}").into())
    }

    fn text(&self) -> String {
        let users: Vec<&str> = self.0.iter().map(Principal::as_str).collect();
        match users.is_empty() {
            true => "none".to_owned(),
            false => users.join(";"),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
    use super::*;

    #[test]
    fn super_users_are_separated_by_semicolons() {
        let users = SuperUsers::parse("User:CN=a,O=b; User:bob;").unwrap();
        assert_eq!(users.text(), "User:CN=a,O=b;User:bob");
        assert_eq!(SuperUsers::parse(&users.text()), Ok(users));
        assert_eq!(SuperUsers::parse("None").unwrap().text(), "none");
        assert!(SuperUsers::parse("alice").is_err());
    }
}
