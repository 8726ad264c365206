//! Options for connecting to a broker and verifying its identity.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use millrace_wire::DEFAULT_PORT;

use crate::Credentials;

/// Default timeout for the QUIC handshake. QUIC cannot refuse a connection, so a closed port may
/// look like packet loss until this time has passed.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Kafka's `request.timeout.ms`.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// Kafka's `reconnect.backoff.ms`.
const RECONNECT_BACKOFF: Duration = Duration::from_millis(50);

/// Kafka's `reconnect.backoff.max.ms`.
const RECONNECT_BACKOFF_MAX: Duration = Duration::from_secs(1);

/// Default time after which a broker that does not respond to keep-alives is considered gone.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// Default receive window per stream. 2 MiB allows 2 GB/s at a round trip of one millisecond.
/// It is also the credit of each partition of a consumer.
const STREAM_WINDOW_BYTES: u32 = 2 << 20;

/// Options for connecting to a broker.
#[derive(Clone, Debug)]
pub struct ConnectOptions {
    /// The broker's native protocol address.
    pub broker: SocketAddr,
    /// The method for verifying the broker's certificate.
    pub trust: Trust,
    /// The user's credentials; `None` if the cluster requires no login.
    pub credentials: Option<Credentials>,
    /// The client id, like Kafka's `client.id`. It is used for quotas and in the broker's log.
    pub client_id: Option<String>,
    /// The runtime for this client's tasks and timers.
    pub runtime: RuntimeKind,
    /// Timeout for a connection's handshake.
    pub connect_timeout: Duration,
    /// Timeout from sending a request to receiving its response.
    pub request_timeout: Duration,
    /// The connection is reopened if the broker is silent for this long. An idle connection sends
    /// three keep-alives in this time.
    pub idle_timeout: Duration,
    /// Delay before the second connection attempt. It doubles with each attempt, and half of it is
    /// random.
    pub reconnect_backoff: Duration,
    /// Maximum delay between connection attempts.
    pub reconnect_backoff_max: Duration,
    /// Bytes that the broker may send ahead on one stream, and for one partition of a consumer.
    pub stream_window_bytes: u32,
}

impl ConnectOptions {
    /// Returns default options with this trust, for use with [`crate::Client::connect_to`]. If no
    /// broker list is given, the client connects to localhost on the default port.
    #[must_use]
    pub fn trusting(trust: Trust) -> Self {
        Self::new((Ipv4Addr::LOCALHOST, DEFAULT_PORT).into(), trust)
    }

    /// Returns default options for this broker.
    #[must_use]
    pub fn new(broker: SocketAddr, trust: Trust) -> Self {
        Self {
            broker,
            trust,
            credentials: None,
            client_id: None,
            runtime: RuntimeKind::default(),
            connect_timeout: CONNECT_TIMEOUT,
            request_timeout: REQUEST_TIMEOUT,
            idle_timeout: IDLE_TIMEOUT,
            reconnect_backoff: RECONNECT_BACKOFF,
            reconnect_backoff_max: RECONNECT_BACKOFF_MAX,
            stream_window_bytes: STREAM_WINDOW_BYTES,
        }
    }
}

/// The method for verifying a broker's certificate. For a directly trusted certificate, names and
/// validity dates are ignored: the broker only has to hold its key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Trust {
    /// Trust the broker's first certificate, pin its fingerprint in this file, and reject a
    /// different one later. The file has `host:port sha256:hex` lines.
    ///
    /// A broker on a loopback address may change its certificate if the same user runs it, because
    /// it is assumed to have been reinstalled. The pin is then replaced and a warning is logged.
    FirstUse(PathBuf),
    /// Trust the certificates in this PEM file, and any certificate that a CA in the file has
    /// issued for a cluster broker or for the host being contacted.
    File(PathBuf),
    /// Trust the certificate with this SHA-256 fingerprint.
    Fingerprint([u8; 32]),
}

/// The runtime for a client's tasks and timers. The client must be created and used inside it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RuntimeKind {
    /// The caller's tokio runtime.
    #[cfg(feature = "tokio")]
    Tokio,
    /// The caller's glommio executor. Build it with a preemption timer that never fires
    /// (`millrace_net::PREEMPTION_TIMER`), because an early timer makes glommio 0.9 sleep while
    /// tasks are runnable.
    #[cfg(feature = "glommio")]
    Glommio,
}

impl Default for RuntimeKind {
    fn default() -> Self {
        #[cfg(feature = "tokio")]
        return Self::Tokio;
        #[cfg(not(feature = "tokio"))]
        return Self::Glommio;
    }
}
