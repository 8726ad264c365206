//! Client-side login: SCRAM (RFC 5802) with TLS exporter channel binding (RFC 9266).

use std::num::NonZeroU32;
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use millrace_model::{ErrorCode, Secret};
use millrace_wire::{
    LOGIN_DELEGATED, LOGIN_HEADER, LOGIN_KEY_LABEL, LOGIN_KEY_LEN, LOGIN_LIFETIME, LOGIN_REAUTH,
    LOGIN_WRONG_PASSWORD, LoginAnswer, LoginMessage, Request, Response,
};
use ring::{digest, hmac, pbkdf2};
use rustls::crypto::ring::default_provider;

use crate::credentials::Credentials;
use crate::link::Remote;
use crate::{ClientError, control};

/// Accepted iteration counts. Fewer make passwords easy to guess; more would keep the client busy
/// for seconds.
const ITERATIONS: RangeInclusive<u32> = 4_096..=1_000_000;

/// Random bytes in a nonce. This length needs no Base64 padding.
const NONCE_LEN: usize = 24;

/// Longer sessions are renewed as if they had this lifetime, which cannot overflow a clock.
const LIFETIME_MAX: Duration = Duration::from_secs(365 * 24 * 60 * 60);

/// The keys derived for the last login. They are cached because the broker sends the same salt on
/// all of a client's connections.
#[derive(Debug, Default)]
pub(crate) struct KeyCache(Mutex<Option<Arc<Keys>>>);

#[derive(Debug)]
struct Keys {
    challenge: Challenge,
    client: Secret,
    server: Secret,
}

/// The key derivation parameters, apart from the password.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Challenge {
    mechanism: i8,
    salt: Vec<u8>,
    iterations: NonZeroU32,
}

/// Logs in, and returns the lifetime of the session if the broker reports one. A password is not
/// needed if the broker does not require or support logins.
pub(crate) async fn log_in(
    remote: &Arc<Remote>,
    connection: &quinn::Connection,
    credentials: &Credentials,
) -> Result<Option<Duration>, ClientError> {
    let nonce = nonce()?;
    let mut first = format!("n={},r={nonce},{LOGIN_REAUTH}", escaped(&credentials.user));
    if credentials.is_delegation_token {
        first = format!("{first},{LOGIN_DELEGATED}");
    }
    let message = format!("{LOGIN_HEADER}{first}").into_bytes();
    let server_first = match send_login(remote, connection, message).await {
        Ok(server_first) => server_first,
        Err(error) if credentials.is_delegation_token => {
            return Err(unsupported_by_older_broker("delegation tokens")(error));
        }
        Err(ClientError::Broker { code, message }) if needs_no_login(code) => {
            tracing::debug!(message, "the broker does not require authentication");
            return Ok(None);
        }
        Err(error) => return Err(error),
    };
    let challenge_text = text(&server_first.message)?;
    let (nonces, challenge) =
        parse_challenge(server_first.mechanism, challenge_text).ok_or_else(malformed)?;
    if !nonces.starts_with(&nonce) || !ITERATIONS.contains(&challenge.iterations.get()) {
        return Err(malformed());
    }
    let keys = remote.login_keys.of(challenge, &credentials.password)?;
    let functions = HashFunctions::for_mechanism(server_first.mechanism)?;
    let mut header = LOGIN_HEADER.as_bytes().to_vec();
    header.extend(channel_binding_key(connection)?);
    let last = format!("c={},r={nonces}", BASE64_STANDARD.encode(header));
    let messages = format!("{first},{challenge_text},{last}");
    let stored = digest::digest(functions.digest, keys.client.expose());
    let signature = functions.hmac(stored.as_ref(), messages.as_bytes());
    let pairs = signature.iter().zip(keys.client.expose());
    let proof: Vec<u8> = pairs.map(|(byte, other)| byte ^ other).collect();
    let last = format!("{last},p={}", BASE64_STANDARD.encode(proof));
    let response = send_login(remote, connection, last.into_bytes())
        .await
        .map_err(|error| with_hint(error, credentials))?;
    let expected = functions.hmac(keys.server.expose(), messages.as_bytes());
    let expected = format!("v={}", BASE64_STANDARD.encode(expected));
    let response = text(&response.message)?;
    let (signature, lifetime) = response.split_once(',').unwrap_or((response, ""));
    match signature == expected {
        true => parse_lifetime(lifetime.as_bytes()),
        false => Err(ClientError::Protocol(format!(
            "the SCRAM server signature is invalid for user {}",
            credentials.user
        ))),
    }
}

/// Finds the lifetime of a session among the comma-separated attributes of a final answer.
pub(crate) fn parse_lifetime(attributes: &[u8]) -> Result<Option<Duration>, ClientError> {
    let mut attributes = text(attributes)?.split(',');
    let Some(millis) = attributes.find_map(|it| it.strip_prefix(LOGIN_LIFETIME)) else {
        return Ok(None);
    };
    let millis = millis.parse().map_err(|_| malformed())?;
    Ok(Some(Duration::from_millis(millis).min(LIFETIME_MAX)))
}

/// Returns a function that explains how a broker that knows only passwords rejects another method.
pub(crate) fn unsupported_by_older_broker(method: &str) -> impl Fn(ClientError) -> ClientError {
    move |error| match &error {
        ClientError::Broker { code, message }
            if needs_no_login(*code) || message == LOGIN_WRONG_PASSWORD =>
        {
            ClientError::Broker {
                code: ErrorCode::UnsupportedSaslMechanism,
                message: format!(
                    "this release of the broker does not accept {method} from native clients; upgrade it, or log in with a password"
                ),
            }
        }
        _ => error,
    }
}

/// Points out white space around rejected credentials, which an editor does not show.
fn with_hint(mut error: ClientError, credentials: &Credentials) -> ClientError {
    let parts = [credentials.user.as_bytes(), credentials.password.expose()];
    if let ClientError::Broker { message, .. } = &mut error
        && parts.iter().any(|it| it.trim_ascii().len() < it.len())
    {
        message.push_str("; the name or password begins or ends with a space, which is part of it");
    }
    error
}

/// Returns whether an error means that no login is required. `INVALID_REQUEST` comes from brokers
/// that do not support the request.
fn needs_no_login(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::IllegalSaslState | ErrorCode::InvalidRequest
    )
}

pub(crate) async fn send_login(
    remote: &Arc<Remote>,
    connection: &quinn::Connection,
    message: Vec<u8>,
) -> Result<LoginAnswer, ClientError> {
    let request = Request::Login(Box::new(LoginMessage(message)));
    match control::exchange(remote, connection, &request).await? {
        Response::Login(response) => Ok(*response),
        other => Err(control::unexpected(other)),
    }
}

fn nonce() -> Result<String, ClientError> {
    let mut bytes = [0; NONCE_LEN];
    match default_provider().secure_random.fill(&mut bytes) {
        Ok(()) => Ok(BASE64_STANDARD.encode(bytes)),
        Err(_) => Err(ClientError::Options {
            name: "credentials",
            reason: "cannot generate a random nonce for authentication".to_owned(),
        }),
    }
}

fn channel_binding_key(connection: &quinn::Connection) -> Result<[u8; LOGIN_KEY_LEN], ClientError> {
    let mut key = [0; LOGIN_KEY_LEN];
    let exported = connection.export_keying_material(&mut key, LOGIN_KEY_LABEL, b"");
    exported.map(|()| key).map_err(|_| {
        ClientError::Protocol("cannot export a TLS key for channel binding".to_owned())
    })
}

/// Escapes a user name for a SCRAM message.
fn escaped(name: &str) -> String {
    name.replace('=', "=3D").replace(',', "=2C")
}

/// Parses `r=nonces,s=salt,i=iterations`.
fn parse_challenge(mechanism: i8, server_first: &str) -> Option<(&str, Challenge)> {
    let mut parts = server_first.split(',');
    let nonces = parts.next()?.strip_prefix("r=")?;
    let salt = parts.next()?.strip_prefix("s=")?;
    let iterations = parts.next()?.strip_prefix("i=")?;
    let challenge = Challenge {
        mechanism,
        salt: BASE64_STANDARD.decode(salt).ok()?,
        iterations: iterations.parse().ok()?,
    };
    Some((nonces, challenge))
}

fn text(message: &[u8]) -> Result<&str, ClientError> {
    std::str::from_utf8(message).map_err(|_| malformed())
}

fn malformed() -> ClientError {
    ClientError::Protocol("malformed login message".to_owned())
}

impl KeyCache {
    /// Returns the keys for this challenge. Deriving them takes a few milliseconds.
    fn of(&self, challenge: Challenge, password: &Secret) -> Result<Arc<Keys>, ClientError> {
        let lock = || self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(cached) = lock()
            .as_ref()
            .filter(|cached| cached.challenge == challenge)
        {
            return Ok(Arc::clone(cached));
        }
        let functions = HashFunctions::for_mechanism(challenge.mechanism)?;
        let mut salted = vec![0; functions.digest.output_len()];
        let (algorithm, salt) = (functions.pbkdf2, &challenge.salt);
        pbkdf2::derive(
            algorithm,
            challenge.iterations,
            salt,
            password.expose(),
            &mut salted,
        );
        let salted = Secret::new(salted);
        let keys = Arc::new(Keys {
            client: Secret::new(functions.hmac(salted.expose(), b"Client Key")),
            server: Secret::new(functions.hmac(salted.expose(), b"Server Key")),
            challenge,
        });
        *lock() = Some(Arc::clone(&keys));
        Ok(keys)
    }
}

/// The hash functions of a SCRAM mechanism.
struct HashFunctions {
    hmac: hmac::Algorithm,
    digest: &'static digest::Algorithm,
    pbkdf2: pbkdf2::Algorithm,
}

impl HashFunctions {
    fn for_mechanism(mechanism: i8) -> Result<Self, ClientError> {
        match mechanism {
            1 => Ok(Self {
                hmac: hmac::HMAC_SHA256,
                digest: &digest::SHA256,
                pbkdf2: pbkdf2::PBKDF2_HMAC_SHA256,
            }),
            2 => Ok(Self {
                hmac: hmac::HMAC_SHA512,
                digest: &digest::SHA512,
                pbkdf2: pbkdf2::PBKDF2_HMAC_SHA512,
            }),
            _ => Err(malformed()),
        }
    }

    fn hmac(&self, key: &[u8], message: &[u8]) -> Vec<u8> {
        let key = hmac::Key::new(self.hmac, key);
        hmac::sign(&key, message).as_ref().to_vec()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_challenge_is_read() {
        let (nonces, read) = parse_challenge(1, "r=abc,s=AAAA,i=4096").unwrap();
        assert_eq!(
            (nonces, read.salt.len(), read.iterations.get()),
            ("abc", 3, 4_096)
        );
        for invalid in [
            "",
            "r=abc",
            "r=abc,s=AAAA,i=0",
            "r=a,s=!,i=1",
            "s=AAAA,r=a,i=1",
        ] {
            assert!(parse_challenge(1, invalid).is_none(), "{invalid}");
        }
        assert_eq!(escaped("a=b,c"), "a=3Db=2Cc");
    }

    #[test]
    fn the_rejections_of_an_older_broker_are_explained() {
        let explained = |code, message: &str| {
            let message = message.to_owned();
            unsupported_by_older_broker("tokens")(ClientError::Broker { code, message }).code()
        };
        let failed = ErrorCode::SaslAuthenticationFailed;
        for (code, message) in [
            (failed, "invalid user name or password"),
            (ErrorCode::IllegalSaslState, ""),
            (ErrorCode::InvalidRequest, ""),
        ] {
            assert_eq!(
                explained(code, message),
                ErrorCode::UnsupportedSaslMechanism
            );
        }
        assert_eq!(explained(failed, "the token is invalid"), failed);
    }

    /// RFC 7677, section 3.
    #[test]
    fn keys_are_computed_once_for_a_salt() {
        let cache = KeyCache::default();
        let password = Secret::from("pencil".to_owned());
        let (_, parsed) = parse_challenge(1, "r=a,s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096").unwrap();
        let keys = cache.of(parsed.clone(), &password).unwrap();
        let messages = "n=user,r=rOprNGfwEbeRWgbNEkqO,r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,\
                        s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096,c=biws,r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
        let functions = HashFunctions::for_mechanism(1).unwrap();
        let signature = functions.hmac(keys.server.expose(), messages.as_bytes());
        let signature = BASE64_STANDARD.encode(signature);
        assert_eq!(signature, "6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=");
        assert!(Arc::ptr_eq(&keys, &cache.of(parsed, &password).unwrap()));
    }
}
