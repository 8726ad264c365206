//! The OAuth token that all connections of a client share.
//!
//! The client does not parse tokens. It learns their lifetime from the broker, so its own wall
//! clock does not matter.

use std::fmt;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use millrace_model::Secret;
use millrace_model::text::to_utf8;

use crate::ClientError;
use crate::link::Shared;
use crate::session::RENEWAL_FRACTION;

/// The fraction of its lifetime for which a token is reused.
const REUSE_FRACTION: f64 = 0.7;

const _: () = assert!(
    REUSE_FRACTION < RENEWAL_FRACTION,
    "a renewal must fetch a new token"
);

/// Time for which a token is reused before a broker has reported its lifetime.
const UNCONFIRMED_REUSE: Duration = Duration::from_secs(1);

type Fetch = Pin<Box<dyn Future<Output = Result<String, String>> + Send>>;

/// Where tokens come from.
#[derive(Clone)]
pub(crate) enum TokenSource {
    Fixed(Secret),
    File(PathBuf),
    Provider(Arc<dyn Fn() -> Fetch + Send + Sync>),
}

/// A source of tokens, and its latest token.
#[derive(Debug)]
pub(crate) struct Tokens {
    source: TokenSource,
    /// Held during a fetch, so that connections wait for one another's.
    fetching: tokio::sync::Mutex<()>,
    latest: Mutex<Option<Token>>,
}

/// A token and what is known about its lifetime.
#[derive(Clone, Debug)]
pub(crate) struct Token {
    pub(crate) value: Secret,
    reuse_until: Instant,
    /// `None` until a broker has accepted the token.
    expires_at: Option<Instant>,
}

impl Tokens {
    /// Reads a fixed token or a file at once, because a retry would not repair it. The result is
    /// kept, because the file may be a pipe.
    pub(crate) fn new(source: TokenSource, now: Instant) -> Result<Self, ClientError> {
        let first = match &source {
            TokenSource::Fixed(token) => Some(parse(token)),
            TokenSource::File(file) => Some(read(file)),
            TokenSource::Provider(_) => None,
        };
        let name = "token";
        let first = first.transpose();
        let first = first.map_err(|reason| ClientError::Options { name, reason })?;
        Ok(Self {
            source,
            fetching: tokio::sync::Mutex::default(),
            latest: Mutex::new(first.map(|value| Token::new(value, now))),
        })
    }

    /// Returns the token for a login, or the reason why there is none.
    pub(crate) async fn current(&self, shared: &Shared) -> Result<Token, String> {
        let _fetching = self.fetching.lock().await;
        let (runtime, timeout) = (&shared.runtime, shared.options.request_timeout);
        let latest = self.latest().clone();
        if let Some(token) = latest.filter(|token| runtime.now() < token.reuse_until) {
            return Ok(token);
        }
        let fetched = runtime.timeout(timeout, self.source.fetch()).await;
        let fetched = fetched.unwrap_or_else(|| Err(format!("no result after {timeout:?}")));
        let (now, mut latest) = (runtime.now(), self.latest());
        let is_file = matches!(self.source, TokenSource::File(_));
        match (fetched, latest.as_ref()) {
            (Ok(value), _) => Ok(latest.insert(Token::new(value, now)).clone()),
            (Err(reason), Some(token)) if token.expires_at.map_or(is_file, |at| now < at) => {
                tracing::warn!(
                    reason,
                    "cannot get a new token; the previous one stays in use"
                );
                Ok(token.clone())
            }
            (Err(reason), _) => Err(reason),
        }
    }

    /// Records the lifetime that the first broker to accept this token has reported.
    pub(crate) fn accepted(&self, token: &Token, now: Instant, lifetime: Duration) {
        if let Some(latest) = self.latest().as_mut()
            && latest.value == token.value
            && latest.expires_at.is_none()
        {
            latest.reuse_until = now + lifetime.mul_f64(REUSE_FRACTION);
            latest.expires_at = Some(now + lifetime);
        }
    }

    /// Forgets a token that a broker has rejected.
    pub(crate) fn rejected(&self, token: &Token) {
        self.latest().take_if(|latest| latest.value == token.value);
    }

    fn latest(&self) -> MutexGuard<'_, Option<Token>> {
        self.latest.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Token {
    fn new(value: Secret, now: Instant) -> Self {
        Self {
            value,
            reuse_until: now + UNCONFIRMED_REUSE,
            expires_at: None,
        }
    }

    /// Returns whether a broker had accepted the token before this use.
    pub(crate) fn was_accepted(&self) -> bool {
        self.expires_at.is_some()
    }
}

impl TokenSource {
    async fn fetch(&self) -> Result<Secret, String> {
        match self {
            Self::Fixed(token) => parse(token),
            Self::File(file) => read(file),
            Self::Provider(provider) => parse(&Secret::from(provider().await?)),
        }
    }
}

impl fmt::Debug for TokenSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Fixed(_) => f.write_str("Fixed"),
            Self::File(file) => f.debug_tuple("File").field(file).finish(),
            Self::Provider(_) => f.write_str("Provider"),
        }
    }
}

fn read(file: &Path) -> Result<Secret, String> {
    let content = std::fs::read(file).map_err(|error| error.to_string());
    let token = content.and_then(|content| parse(&Secret::new(to_utf8(content))));
    token.map_err(|reason| format!("{}: {reason}", file.display()))
}

/// Removes surrounding white space and the scheme of an HTTP header, and checks the syntax of
/// RFC 6750.
fn parse(text: &Secret) -> Result<Secret, String> {
    let text = text.expose().trim_ascii();
    let token = text.strip_prefix(b"Bearer ").unwrap_or(text).trim_ascii();
    let is_allowed = |byte: &u8| byte.is_ascii_alphanumeric() || b"-._~+/=".contains(byte);
    match token {
        [] => Err("the token is empty".to_owned()),
        token if token.iter().all(is_allowed) => Ok(Secret::new(token.to_vec())),
        _ => Err("expected only the token, without quotes, JSON or line breaks in it".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_read_as_people_save_it() {
        let parsed = |text: &str| parse(&Secret::from(text.to_owned()));
        for text in ["a.b-_.c", "a.b-_.c\r\n", " Bearer a.b-_.c\n\n"] {
            assert_eq!(parsed(text).unwrap().expose(), b"a.b-_.c", "{text:?}");
        }
        for text in ["", "\n", "\"a.b.c\"", "a.b\n.c", "a\x01b", r#"{"a":"b"}"#] {
            assert!(parsed(text).is_err(), "{text:?}");
        }
    }
}
