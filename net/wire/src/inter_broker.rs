//! The request of a [`crate::StreamKind::InterBroker`] stream.
//!
//! It is not a variant of [`crate::Request`], which is part of the client's API.

use millrace_model::BrokerId;
use rkyv::{Archive, Deserialize, Serialize};

/// A request from one broker to another. The response is a [`crate::Response::Text`] or a
/// [`crate::Response::Error`].
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct InterBrokerRequest {
    /// Determines the types of the body and the response.
    pub api: InterBrokerApi,
    /// The broker to which the receiver forwards the request, or `None` if the receiver serves it.
    pub forward_to: Option<BrokerId>,
    /// JSON, so that a release can add optional fields without a new feature level.
    pub body: String,
}

/// The kinds of [`InterBrokerRequest`]. A new one is appended, and needs a feature level.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum InterBrokerApi {
    /// Reads or changes a share group at its coordinator or at a partition's leader.
    ShareGroup,
    /// Performs an operation for a user of another broker.
    ClusterQuery,
    /// Queries a leader, a coordinator or the supervisor about a mirror.
    Mirror,
    /// Returns the ID of the broker's object store.
    StoreId,
}
