//! A minimal Kafka client for load generation. It creates and deletes topics, produces and fetches
//! over plain TCP, and works with any broker that implements the protocol.
//!
//! Each producer and consumer has its own connection to the partition leader, as separate client
//! processes would. A producer has many requests in flight. A consumer has one, sent as soon as the
//! previous response arrives.
//!
//! Not supported: groups, transactions, idempotence, retries and leader changes during a run.

mod cluster;
mod connection;
mod fetch;
mod produce;

pub(crate) use cluster::Cluster;
pub(crate) use connection::{Frames, Rope};
pub(crate) use fetch::{FetchStream, FetchedBatch};
pub(crate) use produce::{ProduceAcks, ProduceSender};

use millrace_kafka::{ApiKey, DecodeError, EncodeError};
use millrace_model::{BatchError, ErrorCode};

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
    NotServed(ApiKey),
    /// The broker returned an error code.
    #[error("{name}: {code}{}", why.as_ref().map_or(String::new(), |why| format!(" ({why})")), name = api.name())]
    Refused {
        /// The request's API.
        api: ApiKey,
        /// The error code.
        code: ErrorCode,
        /// The broker's error message.
        why: Option<String>,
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

/// Converts a response's error code to a `Result`.
fn accepted(api: ApiKey, code: i16, why: Option<String>) -> Result<(), KafkaError> {
    match ErrorCode::from_i16(code) {
        ErrorCode::None => Ok(()),
        code => Err(KafkaError::Refused { api, code, why }),
    }
}
