//! The Kafka protocol for load generation: connections, security, metadata and topics. It works
//! with any broker that implements the protocol.
//!
//! `produce` and `fetch` are the raw clients, with one connection per partition and no retries.
//! [`crate::application`] builds its clients on `pipeline` and `coordinator`.

mod cluster;
mod connection;
mod coordinator;
mod fetch;
mod pipeline;
mod produce;
mod security;

pub(crate) use cluster::{Cluster, Leaders};
pub(crate) use connection::{Connection, Frames, Rope};
pub(crate) use coordinator::{Coordinator, CoordinatorKey};
pub(crate) use fetch::{FetchStream, FetchedBatch, MAX_WAIT_MS, batches};
pub(crate) use pipeline::pipeline;
pub(crate) use produce::{ProduceAcks, ProduceSender, produce_request};

use std::time::{Duration, Instant};

use millrace_kafka::{ApiKey, DecodeError, EncodeError};
use millrace_model::{BatchError, ErrorCode};

/// The pause before a retry: Kafka's `retry.backoff.ms`.
pub(crate) const BACKOFF: Duration = Duration::from_millis(100);

/// How long a request is retried.
pub(crate) const RETRY_TIMEOUT: Duration = Duration::from_secs(60);

/// An error from a Kafka request or its response.
#[derive(Debug, thiserror::Error)]
pub enum KafkaError {
    /// An I/O error on the connection.
    #[error("{address}: {error}")]
    Connection {
        /// The broker's address.
        address: String,
        /// The underlying error.
        error: std::io::Error,
    },
    /// The peer closed the connection.
    #[error("the peer closed the connection")]
    Closed,
    /// The broker and this client have no version of an API in common.
    #[error("the broker supports no version of {name} that this client knows", name = .0.name())]
    Unsupported(ApiKey),
    /// The broker returned an error code.
    #[error("{name}: {code}{}", message.as_ref().map_or(String::new(), |message| format!(" ({message})")), name = api.name())]
    Rejected {
        /// The request's API.
        api: ApiKey,
        /// The error code.
        code: ErrorCode,
        /// The broker's error message.
        message: Option<String>,
    },
    /// A request could not be encoded.
    #[error(transparent)]
    Encode(#[from] EncodeError),
    /// A response could not be decoded.
    #[error(transparent)]
    Decode(#[from] DecodeError),
    /// A record batch could not be parsed.
    #[error(transparent)]
    Batch(#[from] BatchError),
    /// The broker violated the protocol.
    #[error("{0}")]
    Protocol(&'static str),
    /// A partition has no leader in the metadata.
    #[error("a partition has no leader")]
    NoLeader,
    /// An operation timed out.
    #[error("{0} took too long")]
    TimedOut(&'static str),
}

impl KafkaError {
    /// Returns whether the same request can succeed later or at another broker.
    pub(crate) fn is_retriable(&self) -> bool {
        match self {
            Self::Connection { .. } | Self::Closed | Self::NoLeader | Self::TimedOut(_) => true,
            Self::Rejected { code, .. } => code.is_retriable(),
            _ => false,
        }
    }
}

/// The pauses between the attempts of one request.
struct Retry {
    deadline: Instant,
    pause: Duration,
}

impl Retry {
    fn new() -> Self {
        // The first pause is short because each transaction waits for the end of the previous one.
        Self {
            deadline: Instant::now() + RETRY_TIMEOUT,
            pause: Duration::from_millis(2),
        }
    }

    /// Waits for the next attempt, or returns the error if there is none.
    async fn back_off(&mut self, error: KafkaError) -> Result<(), KafkaError> {
        if !error.is_retriable() || Instant::now() > self.deadline {
            return Err(error);
        }
        tokio::time::sleep(self.pause).await;
        self.pause = BACKOFF.min(self.pause * 2);
        Ok(())
    }
}

pub(crate) fn address(host: &str, port: i32) -> String {
    match host.contains(':') && !host.starts_with('[') {
        true => format!("[{host}]:{port}"),
        false => format!("{host}:{port}"),
    }
}

/// Converts a response's error code to a `Result`.
pub(crate) fn check_error_code(
    api: ApiKey,
    code: i16,
    message: Option<String>,
) -> Result<(), KafkaError> {
    match ErrorCode::from_i16(code) {
        ErrorCode::None => Ok(()),
        code => Err(KafkaError::Rejected { api, code, message }),
    }
}
