//! Parses the OAUTHBEARER message (RFC 7628, KIP-255).

use super::LoginFailure;
use super::scram_message::sasl_name;
use crate::Secret;

/// The separator between the parts of a message. On its own, it acknowledges an error.
pub(super) const SEPARATOR: u8 = 1;

/// The error challenge sent for a rejected token, before the login fails.
pub(super) const REJECTION: &[u8] = br#"{"status":"invalid_token"}"#;

/// `n,[a=authzid],^A auth=Bearer TOKEN ^A [key=value ^A]… ^A`, without the spaces.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct BearerMessage {
    /// The authorization id, if the client sent one.
    pub(crate) authorization_id: Option<String>,
    pub(crate) token: Secret,
}

impl BearerMessage {
    pub(crate) fn parse(message: &[u8]) -> Result<Self, LoginFailure> {
        let malformed = LoginFailure::Malformed("n,,^Aauth=Bearer TOKEN^A^A");
        let parsed = Self::parts(message);
        parsed.ok_or(malformed)
    }

    fn parts(message: &[u8]) -> Option<Self> {
        let message = message.strip_suffix(&[SEPARATOR, SEPARATOR])?;
        let mut parts = message.split(|byte| *byte == SEPARATOR);
        let header = std::str::from_utf8(parts.next()?).ok()?;
        let authorization_id = match header.strip_prefix("n,")?.strip_suffix(',')? {
            "" => None,
            authzid => Some(sasl_name(authzid.strip_prefix("a=")?)?),
        };
        let mut token = None;
        for part in parts {
            let at = part.iter().position(|byte| *byte == b'=')?;
            let (key, value) = (&part[..at], &part[at + 1..]);
            if key == b"auth" && token.replace(bearer(value)?).is_some() {
                return None;
            }
        }
        let token = token?;
        Some(Self {
            authorization_id,
            token,
        })
    }
}

fn bearer(value: &[u8]) -> Option<Secret> {
    let (scheme, token) = value.split_at_checked(b"Bearer ".len())?;
    let is_bearer = scheme.eq_ignore_ascii_case(b"Bearer ") && !token.is_empty();
    is_bearer.then(|| Secret::new(token.to_vec()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_of_kafka_clients_are_read() {
        let parse = |message: &str| BearerMessage::parse(message.as_bytes());
        let token = || Secret::from("a.b.c".to_owned());
        let plain = parse("n,,\x01auth=Bearer a.b.c\x01\x01").unwrap();
        assert_eq!(plain.token, token());
        let full = parse("n,a=al=2Cice,\x01traceId=1=2\x01auth=bearer a.b.c\x01\x01").unwrap();
        assert_eq!(full.authorization_id.as_deref(), Some("al,ice"));
        assert_eq!(full.token, token());
        for malformed in [
            "",
            "\x01",
            "n,,\x01\x01",
            "n,,\x01auth=Bearer \x01\x01",
            "n,,\x01auth=Basic a.b.c\x01\x01",
            "n,,\x01auth=Bearer a.b.c\x01",
            "p=tls,,\x01auth=Bearer a.b.c\x01\x01",
            "n,,\x01auth=Bearer a\x01auth=Bearer b\x01\x01",
        ] {
            assert!(parse(malformed).is_err(), "{malformed:?}");
        }
    }
}
