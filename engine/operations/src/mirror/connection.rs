//! A connection to one broker of a source, with one request or one series of requests in flight.

use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _};
use std::time::{Duration, Instant};

use bytes::{Buf as _, Bytes, BytesMut};
use futures_lite::future::or;
use millrace_config::config::{ClientSettings, SourceLogin, TokenSettings};
use millrace_kafka::{
    ApiKey, ApiVersionsRequest, Call, FRAME_LEN_LEN, MetadataRequest, Request, RequestHeader,
    Response, SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest, Versions,
    decode_response, encode_request_contiguous,
};
use millrace_latency::display::visible;
use millrace_model::{ErrorCode, MAX_BATCH_LEN};
use millrace_net::tcp::TcpClient;
use millrace_replication::Rejection;
use millrace_runtime::{blocking, detached, now, random_bits, sleep};
use millrace_security::sasl::ClientCredentials;

use super::{failure, token};

/// Timeout for a connection, and for each part of a response.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const READ_TIMEOUT: Duration = Duration::from_secs(15);

/// Maximum length of a response. A Fetch response exceeds its limit by one batch at most.
const MAX_RESPONSE_LEN: usize = MAX_BATCH_LEN + (16 << 20);

/// Maximum characters of a text from the source in a message.
const MAX_QUOTED: usize = 300;

/// Later versions of these APIs add only what a mirror does not use.
const HIGHEST_VERSIONS: [(ApiKey, i16); 2] = [(ApiKey::Fetch, 13), (ApiKey::OffsetFetch, 9)];

/// The bytes of requests that are sent before their responses are read. They fit in the sockets'
/// buffers, so sending cannot wait for a source that itself waits until its responses are read.
const PIPELINE_BYTES: usize = 16 << 10;

/// A host and a port.
pub(super) type Address = (String, u16);

/// An authenticated connection. After an error or a cancelled call, it must be dropped.
pub(super) struct Connection {
    stream: TcpClient,
    /// `HOST:PORT`, for messages.
    name: String,
    settings: ClientSettings,
    versions: Versions,
    correlation_id: i32,
    /// The start of the next responses.
    received: BytesMut,
    /// When the login must be repeated (KIP-368).
    login_due: Option<Instant>,
    pub(super) cluster_id: String,
}

impl Connection {
    pub(super) async fn open(
        settings: &ClientSettings,
        address: &Address,
    ) -> Result<Self, Rejection> {
        let name = format!("{}:{}", visible(&address.0, MAX_QUOTED), address.1);
        let stream = connect(settings, address).await;
        let stream =
            stream.map_err(|reason| failure(format!("cannot connect to {name}: {reason}")))?;
        let mut this = Self {
            stream,
            name,
            settings: settings.clone(),
            versions: Versions::default(),
            correlation_id: 0,
            received: BytesMut::new(),
            login_due: None,
            cluster_id: String::new(),
        };
        let api_versions = this.exchange(ApiVersionsRequest::default()).await;
        let api_versions = api_versions.map_err(with_protocol_hint)?;
        check(api_versions.error_code, "ApiVersions", None)?;
        this.versions = Versions::negotiate(&api_versions, &HIGHEST_VERSIONS);
        if this.versions.of(ApiKey::Fetch).is_none() {
            return Err(this.error("a source must support Fetch version 4 or later"));
        }
        this.log_in().await?;
        let request = MetadataRequest {
            allow_auto_topic_creation: false,
            ..MetadataRequest::default()
        };
        let metadata = this.exchange(request).await.map_err(with_protocol_hint)?;
        this.cluster_id = metadata.cluster_id.unwrap_or_default();
        Ok(this)
    }

    pub(super) fn version(&self, api: ApiKey) -> Option<i16> {
        self.versions.of(api)
    }

    pub(super) async fn call<R: Call>(&mut self, request: R) -> Result<R::Response, Rejection> {
        self.call_up_to(i16::MAX, request).await
    }

    /// Like [`Self::call`], with at most the version `highest`.
    pub(super) async fn call_up_to<R: Call>(
        &mut self,
        highest: i16,
        request: R,
    ) -> Result<R::Response, Rejection> {
        self.renew_login().await?;
        self.send(highest, request.into()).await.map(R::response)
    }

    /// Sends requests without waiting for each response, and returns the responses in order.
    pub(super) async fn call_all(
        &mut self,
        requests: Vec<Request>,
    ) -> Result<Vec<Response>, Rejection> {
        let (mut requests, mut responses) = (requests.iter().peekable(), Vec::new());
        while requests.peek().is_some() {
            self.renew_login().await?;
            let (mut bytes, mut headers) = (Vec::new(), Vec::new());
            while let Some(request) = requests.next_if(|_| bytes.len() < PIPELINE_BYTES) {
                headers.push(self.encode(i16::MAX, request, &mut bytes)?);
            }
            self.write(&bytes).await?;
            for header in &headers {
                responses.push(self.read(header).await?);
            }
        }
        Ok(responses)
    }

    async fn renew_login(&mut self) -> Result<(), Rejection> {
        match self.login_due.is_some_and(|due| now() >= due) {
            true => Box::pin(self.log_in()).await,
            false => Ok(()),
        }
    }

    async fn log_in(&mut self) -> Result<(), Rejection> {
        match self.settings.login.clone() {
            None => Ok(()),
            Some(SourceLogin::Password(credentials)) => self.send_password(credentials).await,
            Some(SourceLogin::Token(settings)) => self.send_token(settings).await,
        }
    }

    async fn send_token(&mut self, settings: TokenSettings) -> Result<(), Rejection> {
        let source = settings.source.clone();
        let message = detached(move || token::first_message(&settings)).await;
        let message = message.map_err(|it| it.to_string()).flatten();
        let message = message
            .map_err(|reason| failure(format!("no OAuth token for the source: {reason}")))?;
        self.select_mechanism("OAUTHBEARER").await?;
        let response = self.authenticate(message).await?;
        // A broker that rejects a token first sends the reason as a challenge (RFC 7628).
        let challenge = String::from_utf8_lossy(response.auth_bytes.expose());
        let code = match (response.error_code, challenge.is_empty()) {
            (0, false) => ErrorCode::SaslAuthenticationFailed as i16,
            (code, _) => code,
        };
        let reason = response
            .error_message
            .as_deref()
            .filter(|it| !it.is_empty());
        check(code, "the login", reason.or(Some(&challenge)))
            .inspect_err(|_| token::reject(&source))
    }

    async fn send_password(&mut self, credentials: ClientCredentials) -> Result<(), Rejection> {
        self.select_mechanism(credentials.mechanism()).await?;
        let nonce = random_bits().map_err(|error| self.error(error))?;
        let (mut login, first) = credentials.login(&nonce);
        let mut message = Some(first);
        while let Some(auth_bytes) = message {
            let response = self.authenticate(auth_bytes).await?;
            let reason = match credentials.password.expose() {
                [b'"', .., b'"'] | [b'\'', .., b'\''] => {
                    Some("the quotes around the password count as a part of it")
                }
                _ => response.error_message.as_deref(),
            };
            check(response.error_code, "the login", reason)?;
            let next;
            (next, login) =
                blocking(move || (login.step(response.auth_bytes.expose()), login)).await;
            message = next.map_err(|reason| self.error(reason))?;
        }
        Ok(())
    }

    async fn select_mechanism(&mut self, mechanism: &str) -> Result<(), Rejection> {
        let mechanism = mechanism.to_owned();
        let response = self.exchange(SaslHandshakeRequest { mechanism }).await?;
        let offered = format!("its mechanisms are [{}]", response.mechanisms.join(", "));
        check(response.error_code, "SaslHandshake", Some(&offered))
    }

    /// Sends a message of the login, and notes when the session ends.
    async fn authenticate(
        &mut self,
        message: Vec<u8>,
    ) -> Result<SaslAuthenticateResponse, Rejection> {
        let auth_bytes = message.into();
        let response = self
            .exchange(SaslAuthenticateRequest { auth_bytes })
            .await?;
        let lifetime = u32::try_from(response.session_lifetime_ms).ok();
        let lifetime = lifetime.filter(|ms| *ms > 0);
        self.login_due = lifetime.map(|ms| now() + Duration::from_millis(ms.into()) * 3 / 4);
        Ok(response)
    }

    async fn exchange<R: Call>(&mut self, request: R) -> Result<R::Response, Rejection> {
        self.send(i16::MAX, request.into()).await.map(R::response)
    }

    async fn send(&mut self, highest: i16, request: Request) -> Result<Response, Rejection> {
        let mut bytes = Vec::new();
        let header = self.encode(highest, &request, &mut bytes)?;
        self.write(&bytes).await?;
        self.read(&header).await
    }

    fn encode(
        &mut self,
        highest: i16,
        request: &Request,
        bytes: &mut Vec<u8>,
    ) -> Result<RequestHeader, Rejection> {
        let api = request.api();
        let Some(version) = self.version(api).map(|it| it.min(highest)) else {
            return Err(self.error(format!("it does not support {}", api.name())));
        };
        self.correlation_id = self.correlation_id.wrapping_add(1);
        let header = RequestHeader {
            api,
            version,
            correlation_id: self.correlation_id,
            client_id: Some(self.settings.client_id.clone()),
        };
        let frame = encode_request_contiguous(&header, request).map_err(|it| self.error(it))?;
        bytes.extend_from_slice(&frame);
        Ok(header)
    }

    async fn write(&mut self, bytes: &[u8]) -> Result<(), Rejection> {
        let sent = with_timeout(READ_TIMEOUT, self.stream.send(bytes)).await;
        sent.map_err(|reason| self.error(reason))
    }

    async fn read(&mut self, request: &RequestHeader) -> Result<Response, Rejection> {
        let frame = self.receive().await.map_err(|reason| self.error(reason))?;
        let api = request.api;
        match decode_response(api, request.version, frame) {
            Ok((id, response)) if id == request.correlation_id => Ok(response),
            Ok(_) => Err(self.error("a response does not match its request")),
            Err(error) => Err(self.error(format!("malformed {} response: {error}", api.name()))),
        }
    }

    async fn receive(&mut self) -> Result<Bytes, String> {
        let mut frame = std::mem::take(&mut self.received);
        if frame.is_empty() {
            frame.reserve(4 << 10);
        }
        while frame.len() < FRAME_LEN_LEN {
            with_timeout(READ_TIMEOUT, self.stream.receive(&mut frame)).await?;
        }
        let len = frame.get_u32() as usize;
        if len > MAX_RESPONSE_LEN {
            return Err(format!(
                "a response has {len} bytes, over the limit of {MAX_RESPONSE_LEN}"
            ));
        }
        frame.reserve(len.saturating_sub(frame.len()));
        while frame.len() < len {
            with_timeout(READ_TIMEOUT, self.stream.receive(&mut frame)).await?;
        }
        // An empty rest would keep the response's memory.
        if frame.len() > len {
            self.received = frame.split_off(len);
        }
        Ok(frame.freeze())
    }

    fn error(&self, reason: impl std::fmt::Display) -> Rejection {
        failure(format!("the source's broker {}: {reason}", self.name))
    }
}

/// Converts an error code in the source's response to `request`.
pub(super) fn check(code: i16, request: &str, message: Option<&str>) -> Result<(), Rejection> {
    if code == 0 {
        return Ok(());
    }
    let name = ErrorCode::from_i16(code).name();
    let message = message.filter(|it| !it.is_empty());
    let message = message.map_or_else(String::new, |it| format!(": {}", visible(it, MAX_QUOTED)));
    Err(failure(format!(
        "the source rejects {request} with {name}{message}"
    )))
}

fn with_protocol_hint(error: Rejection) -> Rejection {
    failure(format!(
        "{}; check security.protocol and the client certificate",
        error.message
    ))
}

async fn connect(settings: &ClientSettings, (host, port): &Address) -> Result<TcpClient, String> {
    let addresses = match host.parse::<IpAddr>() {
        Ok(ip) => vec![SocketAddr::new(ip, *port)],
        Err(_) => {
            let name = (host.clone(), *port);
            let lookup = async { detached(move || name.to_socket_addrs()).await? };
            with_timeout(CONNECT_TIMEOUT, lookup).await?.collect()
        }
    };
    let mut cause: Option<String> = None;
    for address in addresses {
        let connecting = TcpClient::connect(address, host, settings.tls.as_ref());
        match with_timeout(CONNECT_TIMEOUT, connecting).await {
            Ok(stream) => return Ok(stream),
            // A failed handshake says more than the refusal of the name's other addresses.
            Err(reason) if cause.as_ref().is_none_or(|it| it.contains("refused")) => {
                cause = Some(reason)
            }
            Err(_) => {}
        }
    }
    Err(cause.unwrap_or("the name has no address".to_owned()))
}

async fn with_timeout<T>(
    timeout: Duration,
    work: impl Future<Output = std::io::Result<T>>,
) -> Result<T, String> {
    let timed_out = async {
        sleep(timeout).await;
        Err(format!("no response within {} s", timeout.as_secs()))
    };
    let describe = |error: std::io::Error| match error.kind() {
        std::io::ErrorKind::UnexpectedEof => "it closed the connection".to_owned(),
        _ => error.to_string(),
    };
    or(async { work.await.map_err(describe) }, timed_out).await
}
