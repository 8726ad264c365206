//! Principals: the identities that permissions are granted to.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

/// The principal type of all clients.
const USER: &str = "User";

/// An identity as it appears in rules: a type and a name, such as `User:alice`. It is
/// case-sensitive.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Principal(Arc<str>);

/// The text is not a valid principal.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("`{0}` is not a valid principal: use `User:name`")]
pub struct PrincipalError(String);

impl Principal {
    /// Returns the principal of the user with this name.
    #[must_use]
    pub fn user(name: &str) -> Self {
        Self(format!("{USER}:{name}").into())
    }

    /// Returns the principal of unauthenticated clients. Rules can name it like any other.
    #[must_use]
    pub fn anonymous() -> Self {
        Self::user("ANONYMOUS")
    }

    /// Returns the type and the name.
    #[must_use]
    pub fn parts(&self) -> (&str, &str) {
        self.0.split_once(':').expect("a principal has a colon")
    }

    /// Returns the name without the type, as used by quotas.
    #[must_use]
    pub fn name(&self) -> &str {
        self.parts().1
    }

    /// Returns the principal as it is written in rules.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for Principal {
    type Err = PrincipalError;

    /// Parses the form that Kafka's tools use. The first colon ends the type; the name may contain
    /// more.
    fn from_str(text: &str) -> Result<Self, PrincipalError> {
        match text.split_once(':') {
            Some((kind, name)) if !kind.is_empty() && !name.is_empty() => Ok(Self(text.into())),
            _ => Err(PrincipalError(text.to_owned())),
        }
    }
}

impl fmt::Display for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn principals_round_trip() {
        let subject = "User:CN=alice:1,OU=x";
        let parsed: Principal = subject.parse().unwrap();
        assert_eq!(parsed.parts(), ("User", "CN=alice:1,OU=x"));
        assert_eq!(parsed.to_string(), subject);
        assert_eq!("User:bob".parse(), Ok(Principal::user("bob")));
        assert_eq!(Principal::anonymous().as_str(), "User:ANONYMOUS");
        for invalid in ["", "alice", ":alice", "User:"] {
            assert!(invalid.parse::<Principal>().is_err(), "{invalid}");
        }
    }
}
