//! Parses SCRAM messages (RFC 5802, section 7).

use base64::Engine;
use base64::prelude::BASE64_STANDARD;

use super::LoginFailure;

/// Maximum length of a client's nonce. Clients send 20 to 40 characters.
const MAX_NONCE_LEN: usize = 256;

/// `n,[a=authzid],n=user,r=nonce[,extensions]`.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ClientFirst<'a> {
    /// The part before `n=user`, which the client must repeat.
    pub(crate) header: &'a str,
    /// The rest of the message, starting at `n=user`.
    pub(crate) bare: &'a str,
    pub(crate) user: String,
    /// The authorization id, if the client sent one.
    pub(crate) authorization_id: Option<String>,
    pub(crate) nonce: &'a str,
}

/// `c=header,r=nonces[,extensions],p=proof`.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ClientFinal<'a> {
    /// The message up to the proof.
    pub(crate) without_proof: &'a str,
    /// The decoded header, which must equal that of the first message.
    pub(crate) header: Vec<u8>,
    pub(crate) nonce: &'a str,
    pub(crate) proof: Vec<u8>,
}

impl<'a> ClientFirst<'a> {
    pub(crate) fn parse(message: &'a [u8]) -> Result<Self, LoginFailure> {
        let malformed = LoginFailure::Malformed("n,,n=user,r=nonce");
        let message = std::str::from_utf8(message).ok();
        message.and_then(Self::parts).ok_or(malformed)
    }

    /// Returns whether the user name is the ID of a delegation token (KIP-48).
    pub(crate) fn is_token(&self) -> bool {
        let mut extensions = self.bare.split(',').skip(2);
        extensions.any(|extension| extension == "tokenauth=true")
    }

    fn parts(message: &'a str) -> Option<Self> {
        let authorization = message.strip_prefix("n,")?;
        let (authzid, bare) = authorization.split_once(',')?;
        let authorization_id = match authzid {
            "" => None,
            authzid => Some(sasl_name(authzid.strip_prefix("a=")?)?),
        };
        let header = &message[..message.len() - bare.len()];
        let mut attributes = bare.split(',');
        let user = sasl_name(attributes.next()?.strip_prefix("n=")?)?;
        let nonce = attributes.next()?.strip_prefix("r=")?;
        let is_legal = (1..=MAX_NONCE_LEN).contains(&nonce.len())
            && nonce.bytes().all(|byte| byte.is_ascii_graphic())
            && attributes.all(is_extension);
        is_legal.then_some(Self {
            header,
            bare,
            user,
            authorization_id,
            nonce,
        })
    }
}

impl<'a> ClientFinal<'a> {
    pub(crate) fn parse(message: &'a [u8]) -> Result<Self, LoginFailure> {
        let malformed = LoginFailure::Malformed("c=header,r=nonce,p=proof");
        let message = std::str::from_utf8(message).ok();
        message.and_then(Self::parts).ok_or(malformed)
    }

    fn parts(message: &'a str) -> Option<Self> {
        let (without_proof, proof) = message.rsplit_once(",p=")?;
        let mut attributes = without_proof.split(',');
        let header = attributes.next()?.strip_prefix("c=")?;
        let nonce = attributes.next()?.strip_prefix("r=")?;
        attributes.all(is_extension).then_some(())?;
        Some(Self {
            without_proof,
            header: BASE64_STANDARD.decode(header).ok()?,
            nonce,
            proof: BASE64_STANDARD.decode(proof).ok()?,
        })
    }
}

/// Unescapes a name: `=2C` is a comma and `=3D` an equals sign. Any other use of `=` is invalid.
pub(super) fn sasl_name(text: &str) -> Option<String> {
    let mut name = String::with_capacity(text.len());
    let mut parts = text.split('=');
    name.push_str(parts.next()?);
    for part in parts {
        let (escaped, rest) = match part.split_at_checked(2)? {
            ("2C", rest) => (',', rest),
            ("3D", rest) => ('=', rest),
            _ => return None,
        };
        name.push(escaped);
        name.push_str(rest);
    }
    (!name.is_empty() && !name.contains('\0')).then_some(name)
}

fn is_extension(attribute: &str) -> bool {
    let pair = attribute.split_once('=');
    pair.is_some_and(|(name, _)| {
        !name.is_empty() && name.bytes().all(|it| it.is_ascii_alphabetic())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_unescaped() {
        assert_eq!(sasl_name("a=3Db=2Cc").as_deref(), Some("a=b,c"));
        assert_eq!(sasl_name("jürgen").as_deref(), Some("jürgen"));
        for invalid in ["", "a=b", "a=", "a=2", "a=2c", "=ü", "a\0"] {
            assert_eq!(sasl_name(invalid), None, "{invalid:?}");
        }
    }

    #[test]
    fn first_messages_are_parsed() {
        let parse = |message: &'static str| ClientFirst::parse(message.as_bytes());
        let first = parse("n,a=admin,n=ali=2Cce,r=abc,x=1").unwrap();
        assert_eq!(first.header, "n,a=admin,");
        assert_eq!(first.bare, "n=ali=2Cce,r=abc,x=1");
        assert_eq!((first.user.as_str(), first.nonce), ("ali,ce", "abc"));
        assert_eq!(first.authorization_id.as_deref(), Some("admin"));
        assert!(!first.is_token());
        assert!(parse("n,,n=id,r=abc,tokenauth=true").unwrap().is_token());
        for malformed in [
            "",
            "n,,",
            "y,,n=a,r=b",
            "p=tls-unique,,n=a,r=b",
            "n,b,n=a,r=b",
            "n,,m=x,n=a,r=b",
            "n,,n=a,r=",
            "n,,n=a,r=b,",
            "n,,n=a,r=b c",
            "n,,r=b,n=a",
        ] {
            assert!(parse(malformed).is_err(), "{malformed:?}");
        }
    }

    #[test]
    fn final_messages_are_parsed() {
        let parse = |message: &'static str| ClientFinal::parse(message.as_bytes());
        let last = parse("c=biws,r=abc,x=1,p=AAAA").unwrap();
        assert_eq!(last.without_proof, "c=biws,r=abc,x=1");
        assert_eq!((last.header.as_slice(), last.nonce), (&b"n,,"[..], "abc"));
        assert_eq!(last.proof, [0; 3]);
        for malformed in [
            "",
            "c=biws,r=abc",
            "c=bi,r=abc,p=AAAA",
            "c=biws,p=AAAA",
            "c=biws,r=a,p=A",
        ] {
            assert!(parse(malformed).is_err(), "{malformed:?}");
        }
    }
}
