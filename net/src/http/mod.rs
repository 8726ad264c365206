//! A small HTTP/1.1 server for metrics, health checks and the console, designed for few clients and
//! short requests.
//!
//! Every wait has a timeout: the request head and body, the time between requests, an unread
//! response, and the connection as a whole. A slow client therefore occupies only one connection
//! slot, for a bounded time.
//!
//! Mutating requests are accepted only under certain paths ([`HttpLimits::mutable_paths`]). Other paths
//! allow only `GET` and `HEAD`, and their request bodies are not read.
//!
//! A port with a TLS identity serves both TLS and plaintext, and the handler decides what a
//! plaintext request may do ([`HttpRequest::is_encrypted`]).
//!
//! Routing and compression are deliberately not supported.

mod reply;
mod stream;

use crate::task_watch::{Work, named};
use crate::tls::TcpIdentity;
use bytes::Bytes;
use futures_lite::FutureExt;
use http_body_util::{BodyExt as _, LengthLimitError, Limited};
use hyper::body::{Body as _, Incoming};
use hyper::header::{ACCEPT, AUTHORIZATION, COOKIE, HeaderMap, HeaderName};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response};
use millrace_model::Secret;
use millrace_runtime::{Class, Task, readable, sleep, spawn, yield_to_all};
use std::cell::Cell;
use std::collections::VecDeque;
use std::convert::Infallible;
use std::io;
use std::net::{IpAddr, TcpListener, TcpStream};
use std::os::fd::AsRawFd as _;
use std::rc::Rc;
use std::time::{Duration, Instant};
use stream::{HyperStream, HyperTimer};

pub use hyper::{Method, StatusCode};
pub use reply::{Body, Reply};

/// Limits for HTTP clients.
#[derive(Debug, Clone, Copy)]
pub struct HttpLimits {
    /// Maximum concurrent connections. Further ones are closed after one request, which gets a 503
    /// unless it is a probe.
    pub connections: usize,
    /// Returns whether a path is a health probe.
    pub is_probe: fn(&str) -> bool,
    /// Maximum size of a request head. A longer one gets a 431.
    pub head_bytes: usize,
    /// Maximum number of request headers. A request with more gets a 431.
    pub headers: usize,
    /// Path prefixes that accept `POST`, `PATCH` and `DELETE`. Elsewhere these methods get a 405.
    pub mutable_paths: &'static [&'static str],
    /// Maximum size of a request body. A longer one gets a 413.
    pub body_bytes: usize,
    /// Timeout for the request body, measured from the end of the head.
    pub body_timeout: Duration,
    /// Builds the response for a request under these prefixes that is rejected before it reaches
    /// the handler.
    pub rejection: fn(StatusCode, String) -> Reply,
    /// Timeout for the TLS handshake, and for the request head.
    pub head_timeout: Duration,
    /// A connection is closed when nothing could be read (between requests) or written for so
    /// long.
    pub idle_timeout: Duration,
    /// Maximum lifetime of a connection.
    pub lifetime: Duration,
}

impl Default for HttpLimits {
    /// Sized for a few scrapers, probes and browsers. A head holds a cursor of 512 partitions.
    fn default() -> Self {
        Self {
            connections: 64,
            is_probe: |_| false,
            head_bytes: 32 << 10,
            headers: 64,
            mutable_paths: &[],
            body_bytes: 64 << 10,
            body_timeout: Duration::from_secs(10),
            rejection: |status, message| Reply::text(status, message + "\n"),
            head_timeout: Duration::from_secs(10),
            idle_timeout: Duration::from_secs(60),
            lifetime: Duration::from_secs(600),
        }
    }
}

/// Delay after a failed `accept`, for example when the process is out of file descriptors. The
/// client stays in the backlog, so an immediate retry would be a busy loop.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// Minimum interval between two failed TLS handshakes that are logged at the info level.
const HANDSHAKE_LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Maximum connections over the limit. A new one replaces the oldest, so idle ones block no probe.
const MAX_OVERFLOW: usize = 64;

/// An HTTP request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HttpRequest {
    /// `GET`, `HEAD`, or what [`HttpLimits::mutable_paths`] allows.
    pub method: Method,
    /// The raw path.
    pub path: String,
    /// The raw query string; empty if there is none.
    pub query: String,
    /// The value of the `Accept` header; empty if there is none.
    pub accept: String,
    /// The client's address; `None` if the connection has already closed.
    pub client_address: Option<IpAddr>,
    /// Whether the request came over TLS.
    pub is_encrypted: bool,
    /// The client's verified certificate in DER, if it presented one.
    pub certificate: Option<Bytes>,
    /// The raw `Authorization` header.
    pub authorization: Option<Secret>,
    /// The body; empty if there is none.
    pub body: Bytes,
    /// The headers, for [`HttpRequest::header`].
    headers: HeaderMap,
}

impl HttpRequest {
    /// Returns a header's value if it occurs exactly once and is text. `name` must be lower case.
    #[must_use]
    pub fn header(&self, name: &str) -> Option<&str> {
        let mut values = self.headers.get_all(name).into_iter();
        let value = values.next()?.to_str().ok();
        value.filter(|_| values.next().is_none())
    }

    /// Returns whether the header is present.
    #[must_use]
    pub fn has_header(&self, name: &str) -> bool {
        self.headers.contains_key(name)
    }

    /// Returns the names of all headers except `Authorization`, in lower case.
    pub fn header_names(&self) -> impl Iterator<Item = &str> {
        self.headers.keys().map(HeaderName::as_str)
    }
}

/// Serves `listener` on the current executor until the future is dropped. Calls `handler` for each
/// accepted request, including its body. Calls `identity` for each connection, which may use TLS if
/// there is one.
///
/// # Errors
/// The listener is unusable.
///
/// # Panics
/// If called outside a runtime.
pub async fn serve<H>(
    listener: TcpListener,
    limits: HttpLimits,
    identity: impl Fn() -> Option<TcpIdentity>,
    handler: H,
) -> io::Result<()>
where
    H: AsyncFn(HttpRequest) -> Reply + 'static,
{
    listener.set_nonblocking(true)?;
    let server = Rc::new(Server {
        limits,
        handler,
        connections: Cell::new(0),
        handshake_logged_at: Cell::new(None),
    });
    let mut overflow = VecDeque::new();
    loop {
        match listener.accept() {
            Ok((stream, _)) if server.connections.get() < limits.connections => {
                server.clone().admit(stream, identity())
            }
            Ok((stream, _)) => {
                // Dropping the oldest task closes its connection.
                overflow.truncate(MAX_OVERFLOW - 1);
                overflow.push_front(server.clone().admit_for_probe(stream, identity()));
                yield_to_all().await;
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                readable(listener.as_raw_fd()).await;
            }
            Err(error) => {
                tracing::warn!(%error, "accepting an HTTP connection failed");
                sleep(ACCEPT_BACKOFF).await;
            }
        }
    }
}

/// The requests that a connection may send.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Admission {
    Full,
    /// One health probe, because the connection is over the limit.
    Probe,
}

/// What the connection shows about its client.
#[derive(Clone)]
struct Peer {
    admission: Admission,
    address: Option<IpAddr>,
    is_encrypted: bool,
    certificate: Option<Bytes>,
}

struct Server<H> {
    limits: HttpLimits,
    handler: H,
    connections: Cell<usize>,
    handshake_logged_at: Cell<Option<Instant>>,
}

impl<H: AsyncFn(HttpRequest) -> Reply + 'static> Server<H> {
    fn admit(self: Rc<Self>, stream: TcpStream, identity: Option<TcpIdentity>) {
        self.connections.set(self.connections.get() + 1);
        let task = async move {
            self.serve_client(stream, identity, Admission::Full).await;
            self.connections.set(self.connections.get() - 1);
        };
        spawn(Class::Foreground, named(Work::Http, task)).detach();
    }

    fn admit_for_probe(
        self: Rc<Self>,
        stream: TcpStream,
        identity: Option<TcpIdentity>,
    ) -> Task<()> {
        let task = async move { self.serve_client(stream, identity, Admission::Probe).await };
        spawn(Class::Foreground, named(Work::Http, task))
    }

    async fn serve_client(
        self: &Rc<Self>,
        stream: TcpStream,
        identity: Option<TcpIdentity>,
        admission: Admission,
    ) {
        let address = stream.peer_addr().ok().map(|peer| peer.ip().to_canonical());
        let accepted = HyperStream::accept(stream, self.limits.idle_timeout, identity);
        let timeout = async {
            sleep(self.limits.head_timeout).await;
            Err(io::ErrorKind::TimedOut.into())
        };
        let stream = match accepted.or(timeout).await {
            Ok(stream) => stream,
            Err(error) => return self.log_failure(&error, address),
        };
        let lifetime = async {
            sleep(self.limits.lifetime).await;
            Ok(())
        };
        if let Err(error) = self
            .connection(stream, address, admission)
            .or(lifetime)
            .await
        {
            tracing::debug!(%error, "an HTTP connection ended");
        }
    }

    /// Logs why a connection ended before its first request.
    fn log_failure(&self, error: &io::Error, address: Option<IpAddr>) {
        let logged = self.handshake_logged_at.get();
        let is_due =
            logged.is_none_or(|at| millrace_runtime::elapsed(at) >= HANDSHAKE_LOG_INTERVAL);
        if error.kind() == io::ErrorKind::InvalidData && is_due {
            self.handshake_logged_at.set(Some(millrace_runtime::now()));
            tracing::info!(%error, ?address, "a TLS handshake failed on the HTTP port");
        } else {
            tracing::debug!(%error, ?address, "an HTTP connection ended before its first request");
        }
    }

    fn connection(
        self: &Rc<Self>,
        stream: HyperStream,
        address: Option<IpAddr>,
        admission: Admission,
    ) -> impl Future<Output = hyper::Result<()>> + use<H> {
        let server = Rc::clone(self);
        let peer = Peer {
            address,
            admission,
            is_encrypted: stream.is_encrypted(),
            certificate: stream.client_certificate(),
        };
        let service = service_fn(move |request| {
            let (server, peer) = (Rc::clone(&server), peer.clone());
            async move { Ok::<_, Infallible>(server.respond(request, peer).await) }
        });
        http1::Builder::new()
            .timer(HyperTimer)
            .keep_alive(admission == Admission::Full)
            .header_read_timeout(self.limits.head_timeout)
            .max_buf_size(self.limits.head_bytes)
            .max_headers(self.limits.headers)
            .serve_connection(stream, service)
    }

    async fn respond(&self, request: Request<Incoming>, peer: Peer) -> Response<Body> {
        if peer.admission == Admission::Probe && !(self.limits.is_probe)(request.uri().path()) {
            return Reply::text(StatusCode::SERVICE_UNAVAILABLE, "too many connections\n")
                .into_response();
        }
        if let Some(rejection) = self.rejection(&request) {
            return rejection.into_response();
        }
        let (mut head, body) = request.into_parts();
        let body = match self.body(&head.method, body).await {
            Ok(body) => body,
            Err(rejection) => return rejection.into_response(),
        };
        let authorization = head.headers.remove(AUTHORIZATION);
        // Keep the session cookie out of logs.
        if let Some(cookie) = head.headers.get_mut(COOKIE) {
            cookie.set_sensitive(true);
        }
        let http_request = HttpRequest {
            method: head.method,
            path: head.uri.path().to_owned(),
            query: head.uri.query().unwrap_or_default().to_owned(),
            accept: accept_header(&head.headers),
            client_address: peer.address,
            is_encrypted: peer.is_encrypted,
            certificate: peer.certificate,
            authorization: authorization.map(|value| Secret::new(value.as_bytes().to_vec())),
            body,
            headers: head.headers,
        };
        (self.handler)(http_request).await.into_response()
    }

    fn rejection(&self, request: &Request<Incoming>) -> Option<Reply> {
        let (method, path) = (request.method(), request.uri().path());
        let is_read = [Method::GET, Method::HEAD].contains(method);
        let is_mutation = [Method::POST, Method::PATCH, Method::DELETE].contains(method);
        let mut mutable_paths = self.limits.mutable_paths.iter();
        match mutable_paths.any(|prefix| path.starts_with(prefix)) {
            _ if is_read => None,
            true if is_mutation => None,
            true => {
                let allowed = "GET, HEAD, POST, PATCH, DELETE";
                let rejection =
                    self.reject(StatusCode::METHOD_NOT_ALLOWED, format!("only {allowed}"));
                Some(rejection.with("allow", allowed))
            }
            false => {
                let rejection = Reply::text(StatusCode::METHOD_NOT_ALLOWED, "only GET and HEAD\n");
                Some(rejection.with("allow", "GET, HEAD"))
            }
        }
    }

    fn reject(&self, status: StatusCode, message: impl Into<String>) -> Reply {
        (self.limits.rejection)(status, message.into())
    }

    /// Reads the request body. The body of a `GET` or `HEAD` is not read.
    async fn body(&self, method: &Method, body: Incoming) -> Result<Bytes, Reply> {
        if [Method::GET, Method::HEAD].contains(method) {
            return Ok(Bytes::new());
        }
        let limit = self.limits.body_bytes;
        let too_long = || {
            let message = format!("the body may have at most {limit} bytes");
            self.reject(StatusCode::PAYLOAD_TOO_LARGE, message)
        };
        if body.size_hint().lower() > limit as u64 {
            return Err(too_long());
        }
        let collected = async { Some(Limited::new(body, limit).collect().await) };
        let timeout = async {
            sleep(self.limits.body_timeout).await;
            None
        };
        match collected.or(timeout).await {
            Some(Ok(collected)) => Ok(collected.to_bytes()),
            Some(Err(error)) if error.is::<LengthLimitError>() => Err(too_long()),
            Some(Err(_)) => Err(self.reject(StatusCode::BAD_REQUEST, "the body is truncated")),
            None => {
                let message = "the body did not arrive in time";
                Err(self.reject(StatusCode::REQUEST_TIMEOUT, message))
            }
        }
    }
}

/// Joins the values of all `Accept` headers.
fn accept_header(headers: &HeaderMap) -> String {
    let values = headers.get_all(ACCEPT).into_iter();
    let values: Vec<&str> = values.filter_map(|value| value.to_str().ok()).collect();
    values.join(",")
}
