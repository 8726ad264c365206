//! Parses the PLAIN message (RFC 4616).

use super::LoginFailure;
use crate::Secret;

/// `[authzid] NUL user NUL password`.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct PlainMessage {
    pub(crate) user: String,
    pub(crate) password: Secret,
}

impl PlainMessage {
    /// Parses the three parts. User and password must not be empty. An authorization id that
    /// differs from the user is rejected (CVE-2017-12610).
    pub(crate) fn parse(message: &[u8]) -> Result<Self, LoginFailure> {
        let [authorization_id, user, password] = Self::parts(message)?;
        if user.is_empty() || password.is_empty() {
            return Err(LoginFailure::Malformed("a user and a password"));
        }
        let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).ok();
        // Passwords are always UTF-8, so other bytes cannot match.
        let is_text = text(password).map(Secret::from).is_some();
        let user = text(user).filter(|_| is_text);
        let user = user.ok_or(LoginFailure::Malformed("text in UTF-8"))?;
        if !authorization_id.is_empty() && authorization_id != user.as_bytes() {
            return Err(LoginFailure::AuthzidMismatch);
        }
        let password = Secret::new(password.to_vec());
        Ok(Self { user, password })
    }

    /// Returns the claimed user name, or `None` if the message does not have three parts, because
    /// any part could then be the password.
    pub(crate) fn claimed_user(message: &[u8]) -> Option<String> {
        let [_, user, _] = Self::parts(message).ok()?;
        Some(String::from_utf8_lossy(user).into_owned())
    }

    fn parts(message: &[u8]) -> Result<[&[u8]; 3], LoginFailure> {
        let parts: Vec<&[u8]> = message.splitn(4, |byte| *byte == 0).collect();
        let parts = parts.try_into();
        parts.map_err(|_| LoginFailure::Malformed("three parts between NULs"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_different_authorization_id_is_rejected() {
        let parse = |message: &str| PlainMessage::parse(message.as_bytes());
        let valid = PlainMessage {
            user: "alice".to_owned(),
            password: Secret::from("s,=\"ü".to_owned()),
        };
        assert_eq!(parse("\0alice\0s,=\"ü"), Ok(valid));
        assert!(parse("alice\0alice\0p").is_ok());
        assert_eq!(parse("admin\0alice\0p"), Err(LoginFailure::AuthzidMismatch));
        for malformed in [
            "",
            "alice",
            "\0alice",
            "\0alice\0",
            "\0\0p",
            "\0a\0p\0",
            "\0a\0p\0q",
        ] {
            let rejected = parse(malformed);
            assert!(
                matches!(rejected, Err(LoginFailure::Malformed(_))),
                "{malformed:?}"
            );
        }
        assert!(PlainMessage::parse(b"\0\xff\0p").is_err());
    }
}
