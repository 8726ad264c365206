//! Gets the OAuth tokens with which a source is accessed (KIP-768). These functions block.
//!
//! All connections of the broker share a token, because providers limit their rate.
//!
//! **Invariant:** errors contain neither a secret nor a token.

use std::io::Read as _;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use millrace_config::config::{TokenSettings, TokenSource};
use millrace_net::tls::Password;
use millrace_runtime::{elapsed, now};
use millrace_services::tls_client::{HttpClient, redacted};
use serde_json::Value;

const TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum length of a provider's response, and of a token's file.
const MAX_LEN: usize = 256 << 10;

/// The lifetime of a token whose provider states none, and the longest that is relied on.
const DEFAULT_LIFETIME: Duration = Duration::from_secs(60);
const MAX_LIFETIME: Duration = Duration::from_secs(86_400);

/// The pause before a provider is asked again after a failure, or after a token was rejected.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// Maximum providers that are remembered. Rotated secrets would otherwise stay forever.
const MAX_PROVIDERS: usize = 64;

static PROVIDERS: Mutex<Vec<Arc<Provider>>> = Mutex::new(Vec::new());

struct Provider {
    source: TokenSource,
    client: HttpClient,
    /// Locked during a request, so that concurrent logins make only one.
    last: Mutex<Option<Grant>>,
}

/// The outcome of a request for a token.
struct Grant {
    token: Result<Password, String>,
    received_at: Instant,
    reuse_for: Duration,
}

/// Returns the client's first message of OAUTHBEARER (RFC 7628).
pub(super) fn first_message(settings: &TokenSettings) -> Result<Vec<u8>, String> {
    let token = match &settings.source {
        TokenSource::File(path) => read(path)?,
        TokenSource::Endpoint {
            url,
            client_id,
            client_secret,
            scope,
        } => provider(&settings.source).token(|client| {
            let credentials = format!("{}:{}", client_id.expose(), client_secret.expose());
            let response = request(client, url, &Password::new(credentials), scope.as_ref());
            response.map_err(|reason| format!("{}: {reason}", redacted(url)))
        })?,
    };
    let token = token.expose().trim();
    if token.is_empty() || !token.bytes().all(|it| it.is_ascii_graphic()) {
        return Err("the token is empty, or has spaces or control characters".to_owned());
    }
    let mut message = format!("n,,\x01auth=Bearer {token}\x01");
    for (name, value) in &settings.extensions {
        message += &format!("{name}={value}\x01");
    }
    Ok((message + "\x01").into())
}

/// Stops the reuse of a token that the source has rejected. This does not block.
pub(super) fn reject(source: &TokenSource) {
    // If the lock is held, a new token is on its way.
    if let Ok(mut last) = provider(source).last.try_lock()
        && let Some(grant) = &mut *last
    {
        grant.reuse_for = grant.reuse_for.min(RETRY_INTERVAL);
    }
}

impl Provider {
    fn token(
        &self,
        request: impl FnOnce(&HttpClient) -> Result<(Password, Duration), String>,
    ) -> Result<Password, String> {
        let mut last = lock(&self.last);
        last.take_if(|it| elapsed(it.received_at) >= it.reuse_for);
        let grant = last.get_or_insert_with(|| {
            let result = request(&self.client);
            Grant {
                // A connection logs in again after three quarters of its session, and needs a new token.
                reuse_for: result.as_ref().map_or(RETRY_INTERVAL, |it| it.1 / 2),
                token: result.map(|it| it.0),
                received_at: now(),
            }
        });
        grant.token.clone()
    }
}

fn provider(source: &TokenSource) -> Arc<Provider> {
    let mut providers = lock(&PROVIDERS);
    if let Some(provider) = providers.iter().find(|it| it.source == *source) {
        return Arc::clone(provider);
    }
    let provider = Arc::new(Provider {
        source: source.clone(),
        client: HttpClient::new(TIMEOUT),
        last: Mutex::default(),
    });
    providers.insert(0, Arc::clone(&provider));
    providers.truncate(MAX_PROVIDERS);
    provider
}

/// Requests a token with the client credentials grant, and returns it with its lifetime.
fn request(
    client: &HttpClient,
    url: &str,
    credentials: &Password,
    scope: Option<&Password>,
) -> Result<(Password, Duration), String> {
    let authorization = format!("Basic {}", BASE64_STANDARD.encode(credentials.expose()));
    let headers = [
        ("authorization", &*authorization),
        ("accept", "application/json"),
        ("content-type", "application/x-www-form-urlencoded"),
    ];
    let headers = headers.map(|(name, value)| (name.to_owned(), value.to_owned()));
    let mut form = "grant_type=client_credentials".to_owned();
    if let Some(scope) = scope {
        form += "&scope=";
        form.extend(
            scope
                .expose()
                .bytes()
                .map(|it| match it.is_ascii_alphanumeric() {
                    true => char::from(it).to_string(),
                    false => format!("%{it:02X}"),
                }),
        );
    }
    let body = client.call(url, &headers, form.as_bytes(), MAX_LEN);
    let body = body.map_err(|it| it.to_string())?;
    let response: Value = serde_json::from_slice(&body).unwrap_or_default();
    let token = response["access_token"].as_str();
    let token = token.ok_or("the response is not JSON with an access_token")?;
    // Some providers send the number as a string.
    let seconds = &response["expires_in"];
    let seconds = seconds.as_u64().or_else(|| seconds.as_str()?.parse().ok());
    let lifetime = seconds.map_or(DEFAULT_LIFETIME, Duration::from_secs);
    Ok((Password::new(token), lifetime.min(MAX_LIFETIME)))
}

fn read(path: &Path) -> Result<Password, String> {
    let mut text = String::new();
    let file = std::fs::File::open(path);
    let result = file.and_then(|it| it.take(MAX_LEN as u64).read_to_string(&mut text));
    result.map_err(|error| format!("{}: {error}", path.display()))?;
    Ok(Password::new(text))
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::net::TcpListener;

    use super::*;

    /// Starts a provider that always sends `body`. Returns its settings, and the requests that it gets.
    fn mock(status: u16, body: &'static str) -> (TokenSettings, flume::Receiver<String>) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let source = TokenSource::Endpoint {
            url: format!("http://{}/token", listener.local_addr().unwrap()),
            client_id: Password::new("id"),
            client_secret: Password::new("dummy"),
            scope: Some(Password::new("a end")),
        };
        let (sender, requests) = flume::unbounded();
        std::thread::spawn(move || {
            for mut stream in listener.incoming().map_while(Result::ok) {
                let (mut request, mut byte) = (String::new(), [0]);
                while !request.ends_with("%20end") && stream.read_exact(&mut byte).is_ok() {
                    request.push(byte[0].into());
                }
                sender.send(request).unwrap();
                let head = format!("connection: close\r\ncontent-length: {}", body.len());
                write!(stream, "HTTP/1.1 {status} X\r\n{head}\r\n\r\n{body}").unwrap();
            }
        });
        let extensions = vec![("logicalCluster".into(), "c".into())];
        (TokenSettings { source, extensions }, requests)
    }

    #[test]
    fn a_token_is_reused_within_its_lifetime() {
        for (body, expected) in [
            (r#"{"access_token":"t.k.n","expires_in":3600}"#, 1),
            (r#"{"access_token":"t.k.n","expires_in":"0"}"#, 2),
        ] {
            let (settings, requests) = mock(200, body);
            for _ in 0..2 {
                let message = first_message(&settings).unwrap();
                assert_eq!(
                    message,
                    b"n,,\x01auth=Bearer t.k.n\x01logicalCluster=c\x01\x01"
                );
            }
            assert_eq!(requests.len(), expected);
            let request = requests.recv().unwrap();
            assert!(
                request.contains("authorization: Basic aWQ6ZHVtbXk="),
                "{request}"
            );
            assert!(request.ends_with("grant_type=client_credentials&scope=a%20end"));
        }
    }

    #[test]
    fn errors_name_the_cause_and_no_secret() {
        for (status, body, cause) in [
            (401, "dummy", "status 401"),
            (200, "dummy", "access_token"),
            (
                200,
                r#"{"access_token":"dummy\u0001"}"#,
                "control characters",
            ),
        ] {
            let error = first_message(&mock(status, body).0).unwrap_err();
            assert!(error.contains(cause) && !error.contains("dummy"), "{error}");
        }
    }
}
