//! The HTTP and HTTPS client for outside services: token issuers, OTLP collectors and schema
//! registries.
//!
//! Requests block, so they must not run on a shard. Redirects are followed here instead of in
//! ureq, because the proxy and the credentials have to be chosen again for each URL.
//!
//! **Invariant:** a request is bounded in time, redirects and response size.
//! **Invariant:** a redirect never leads from HTTPS to HTTP.
//! **Invariant:** a server that has sent Retry-After in seconds gets no request from that client
//! before then.
//! **Invariant:** errors contain no credentials.

mod proxy;
#[cfg(test)]
mod tests;
mod trust;
mod url;

use std::io::{self, Read as _};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use ureq::http::{Request, Response};
use ureq::{Agent, AsSendBody, Body, Proxy, ProxyProtocol};

use url::Url;

/// Maximum number of redirects per request.
const MAX_REDIRECTS: usize = 5;

/// Maximum length of a response that is read only so that its connection can be reused.
const MAX_IGNORED_LEN: usize = 64 << 10;

/// The longest pause that a server can request with Retry-After.
const MAX_RETRY_AFTER: Duration = Duration::from_secs(300);

/// Returns the value of an environment variable.
type Environment = Arc<dyn Fn(&str) -> Option<String> + Send + Sync>;

/// A blocking HTTP client. Clones share their connections.
#[derive(Clone)]
pub struct HttpClient {
    timeout: Duration,
    environment: Environment,
    /// The agents in use. They are dropped after a failure, so that changed CAs are picked up.
    agents: Arc<Mutex<Vec<(Route, Agent)>>>,
    pause: Arc<Mutex<Option<Pause>>>,
}

/// A server's request to send nothing for a while.
struct Pause {
    /// The URL of the request that got it, before any redirect.
    url: Url,
    status: u16,
    until: Instant,
}

/// The properties of a URL that determine its agent.
#[derive(Clone, PartialEq, Eq)]
struct Route {
    is_https: bool,
    proxy: Option<Proxy>,
}

/// The reason why a request failed.
#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    /// The URL, or the target of a redirect, is invalid.
    #[error("`{0}` is not a valid https:// or http:// URL")]
    Url(String),
    /// The response's status is neither a success nor a redirect.
    #[error("the server responded with HTTP status {0}")]
    Status(u16),
    /// The response was not complete in time.
    #[error("no complete response within {0:?}")]
    Timeout(Duration),
    /// The response exceeds the size limit.
    #[error("the response is longer than {0} bytes")]
    TooLong(usize),
    /// The redirects do not end.
    #[error("more than {MAX_REDIRECTS} redirects; the last one leads to {0}")]
    RedirectLoop(String),
    /// A redirect leads from HTTPS to HTTP.
    #[error("a redirect from HTTPS to {0} is not followed, because that URL is not encrypted")]
    Downgrade(String),
    /// A redirect would disclose the request's headers to another server.
    #[error(
        "a redirect to {0} is not followed, because it would send the configured headers to another server; configure that URL instead"
    )]
    OtherServer(String),
    /// A proxy variable has an unusable value.
    #[error(
        "{0} must be the http:// or https:// URL of a proxy; to connect directly, add the host to NO_PROXY"
    )]
    Proxy(&'static str),
    /// No CA certificate was found.
    #[error(
        "no certificate authority is trusted ({0}); install the system's CA certificates, or set SSL_CERT_FILE to a PEM file that contains the server's CA"
    )]
    NoTrustedCa(String),
    /// The server's certificate was rejected.
    #[error(
        "{0}; the certificate must name the host and be signed by a CA that the system trusts or that SSL_CERT_FILE contains"
    )]
    Certificate(String),
    /// The server presents a CA certificate as its own, which Java accepts and rustls does not.
    #[error(
        "the server's certificate is marked as a CA; create it with `openssl req -x509 -addext basicConstraints=CA:FALSE`, or have a CA sign it"
    )]
    CaAsServer,
    /// The connection failed, or the response is not HTTP.
    #[error("{0}")]
    Transport(String),
}

impl HttpClient {
    /// Creates a client whose requests time out after `timeout`, from name resolution to the last
    /// byte after all redirects. This performs no I/O.
    #[must_use]
    pub fn new(timeout: Duration) -> Self {
        Self {
            timeout,
            environment: Arc::new(|name| std::env::var(name).ok()),
            agents: Arc::default(),
            pause: Arc::default(),
        }
    }

    /// Downloads a document of at most `max_len` bytes.
    ///
    /// # Errors
    /// See [`RequestError`].
    pub fn get(&self, url: &str, max_len: usize) -> Result<Vec<u8>, RequestError> {
        self.get_with(url, &[], max_len)
    }

    /// Like [`HttpClient::get`], with headers that are treated as credentials.
    ///
    /// # Errors
    /// See [`RequestError`].
    pub fn get_with(
        &self,
        url: &str,
        headers: &[(String, String)],
        max_len: usize,
    ) -> Result<Vec<u8>, RequestError> {
        let deadline = Instant::now() + self.timeout;
        let response = self.follow(url, headers, None, deadline);
        let response = response.inspect_err(|_| self.agents().clear())?;
        self.read(response, max_len, deadline)
    }

    /// Uploads `body`, and sends it again after a redirect. Headers other than `content-type` are
    /// treated as credentials.
    ///
    /// # Errors
    /// See [`RequestError`].
    pub fn post(
        &self,
        url: &str,
        headers: &[(String, String)],
        body: &[u8],
    ) -> Result<(), RequestError> {
        let deadline = Instant::now() + self.timeout;
        let response = self.follow(url, headers, Some(body), deadline);
        let response = response.inspect_err(|_| self.agents().clear())?;
        // The status has already confirmed the upload.
        let _ = self.read(response, MAX_IGNORED_LEN, deadline);
        Ok(())
    }

    /// Like [`HttpClient::post`], but returns a response of at most `max_len` bytes.
    ///
    /// # Errors
    /// See [`RequestError`].
    pub fn call(
        &self,
        url: &str,
        headers: &[(String, String)],
        body: &[u8],
        max_len: usize,
    ) -> Result<Vec<u8>, RequestError> {
        let deadline = Instant::now() + self.timeout;
        let response = self.follow(url, headers, Some(body), deadline);
        let response = response.inspect_err(|_| self.agents().clear())?;
        self.read(response, max_len, deadline)
    }

    /// Sends a request, follows its redirects and returns the successful response.
    fn follow(
        &self,
        url: &str,
        headers: &[(String, String)],
        body: Option<&[u8]>,
        deadline: Instant,
    ) -> Result<Response<Body>, RequestError> {
        let has_credentials = headers
            .iter()
            .any(|(name, _)| !name.eq_ignore_ascii_case("content-type"));
        let (first, mut url) = (Url::parse(url)?, Url::parse(url)?);
        if let Some(pause) = &*self.pause()
            && pause.url.shares_credentials_with(&first)
            && Instant::now() < pause.until
        {
            return Err(RequestError::Status(pause.status));
        }
        for _ in 0..=MAX_REDIRECTS {
            let mut request = Request::builder().uri(url.uri());
            for (name, value) in headers {
                request = request.header(name, value);
            }
            let response = match body {
                Some(body) => self.send(&url, request.method("POST").body(body), deadline)?,
                None => self.send(&url, request.body(()), deadline)?,
            };
            let status = response.status().as_u16();
            let location = response.headers().get("location");
            let next = match (status, location.and_then(|it| it.to_str().ok())) {
                (200..=299, _) => return Ok(response),
                (301 | 302 | 307 | 308, Some(location)) => url.join(location)?,
                // This status asks for a GET, which would lose an upload.
                (303, Some(location)) if body.is_none() => url.join(location)?,
                _ => {
                    if let (429 | 503, Some(time)) = (status, retry_after(&response)) {
                        let until = Instant::now() + time;
                        *self.pause() = Some(Pause {
                            url: first,
                            status,
                            until,
                        });
                    }
                    return Err(RequestError::Status(status));
                }
            };
            if url.is_https() && !next.is_https() {
                return Err(RequestError::Downgrade(next.to_string()));
            }
            if has_credentials && !url.shares_credentials_with(&next) {
                return Err(RequestError::OtherServer(next.to_string()));
            }
            url = next;
        }
        Err(RequestError::RedirectLoop(url.to_string()))
    }

    fn send(
        &self,
        url: &Url,
        request: Result<Request<impl AsSendBody>, ureq::http::Error>,
        deadline: Instant,
    ) -> Result<Response<Body>, RequestError> {
        let request = request.map_err(|error| RequestError::Transport(error.to_string()))?;
        let route = Route {
            is_https: url.is_https(),
            proxy: proxy::choose(url, &*self.environment)?,
        };
        let agent = self.agent(&route)?;
        let request = agent.configure_request(request);
        let request = request.timeout_global(Some(self.time_left(deadline)?));
        let response = agent.run(request.build());
        response.map_err(|error| match (self.convert_error(error), route.proxy) {
            (error @ (RequestError::Transport(_) | RequestError::Timeout(_)), Some(proxy)) => {
                let (host, port) = (proxy.host(), proxy.port());
                RequestError::Transport(format!("{error} (through the proxy {host}:{port})"))
            }
            (error, _) => error,
        })
    }

    fn read(
        &self,
        response: Response<Body>,
        max_len: usize,
        deadline: Instant,
    ) -> Result<Vec<u8>, RequestError> {
        let mut reader = response.into_body().into_reader();
        let (mut bytes, mut buffer) = (Vec::new(), [0; 8 << 10]);
        while bytes.len() <= max_len {
            self.time_left(deadline)?;
            match reader.read(&mut buffer) {
                Ok(0) => return Ok(bytes),
                Ok(len) => bytes.extend_from_slice(&buffer[..len]),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(self.convert_error(error.into())),
            }
        }
        Err(RequestError::TooLong(max_len))
    }

    fn time_left(&self, deadline: Instant) -> Result<Duration, RequestError> {
        let remaining = deadline.checked_duration_since(Instant::now());
        remaining.ok_or(RequestError::Timeout(self.timeout))
    }

    fn agent(&self, route: &Route) -> Result<Agent, RequestError> {
        let mut agents = self.agents();
        if let Some((_, agent)) = agents
            .iter()
            .find(|(cached_route, _)| cached_route == route)
        {
            return Ok(agent.clone());
        }
        let mut config = Agent::config_builder()
            .max_redirects(0)
            .http_status_as_error(false)
            .proxy(route.proxy.clone());
        let proxy = route.proxy.as_ref().map(Proxy::protocol);
        if route.is_https || proxy == Some(ProxyProtocol::Https) {
            config = config.tls_config(trust::tls_config(&*self.environment)?);
        }
        let agent: Agent = config.build().into();
        agents.push((route.clone(), agent.clone()));
        Ok(agent)
    }

    fn agents(&self) -> MutexGuard<'_, Vec<(Route, Agent)>> {
        self.agents.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn pause(&self) -> MutexGuard<'_, Option<Pause>> {
        self.pause.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn convert_error(&self, error: ureq::Error) -> RequestError {
        let tls = match &error {
            ureq::Error::Timeout(_) => return RequestError::Timeout(self.timeout),
            ureq::Error::Rustls(tls) => Some(tls),
            ureq::Error::Io(io) => io.get_ref().and_then(|it| it.downcast_ref()),
            _ => None,
        };
        match (tls, &error) {
            // rustls has no variant for this error of webpki.
            (Some(tls), _) if tls.to_string().contains("CaUsedAsEndEntity") => {
                RequestError::CaAsServer
            }
            (Some(tls @ rustls::Error::InvalidCertificate(_)), _) => {
                RequestError::Certificate(tls.to_string())
            }
            (_, ureq::Error::Io(io)) => RequestError::Transport(io.to_string()),
            _ => RequestError::Transport(error.to_string()),
        }
    }
}

impl std::fmt::Debug for HttpClient {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("HttpClient")
            .field("timeout", &self.timeout)
            .finish_non_exhaustive()
    }
}

/// Returns a Retry-After in seconds. One with a date would depend on two clocks, and is ignored.
fn retry_after(response: &Response<Body>) -> Option<Duration> {
    let seconds = response.headers().get("retry-after")?.to_str().ok()?;
    Some(Duration::from_secs(seconds.trim().parse().ok()?).min(MAX_RETRY_AFTER))
}

/// Returns a URL for the log, without the user, password and query.
#[must_use]
pub fn redacted(url: &str) -> String {
    let url = url.split(['?', '#']).next().unwrap_or(url);
    let (scheme, rest) = url.split_at(url.find("://").map_or(0, |at| at + 3));
    // If the URL is invalid, the cause may be an unescaped slash in the password.
    let authority_len = match (Url::try_parse(url), rest.find('/')) {
        (Some(_), Some(len)) => len,
        _ => rest.len(),
    };
    let start = rest[..authority_len].rfind('@').map_or(0, |at| at + 1);
    format!("{scheme}{}", &rest[start..])
}
