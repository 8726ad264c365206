//! What every client needs besides the codec: the response type of a request, and its version.

use std::collections::BTreeMap;

use crate::{ApiKey, ApiVersionsResponse, Request, Response};

/// A request with the type of its response.
pub trait Call: Into<Request> {
    /// The API.
    const API: ApiKey;
    /// The response.
    type Response;

    /// Unwraps a response.
    ///
    /// # Panics
    /// If the response was decoded for another API.
    fn response(response: Response) -> Self::Response;
}

/// The version of each API that a client uses on a connection.
#[derive(Clone, Debug)]
pub struct Versions(BTreeMap<ApiKey, i16>);

impl Default for Versions {
    /// Returns the versions before negotiation. Every broker supports ApiVersions v0.
    fn default() -> Self {
        Self(BTreeMap::from([(ApiKey::ApiVersions, 0)]))
    }
}

impl Versions {
    /// Selects the highest versions that the broker and the codec support, up to those in `highest`.
    #[must_use]
    pub fn negotiate(served: &ApiVersionsResponse, highest: &[(ApiKey, i16)]) -> Self {
        let common = served.api_keys.iter().filter_map(|range| {
            let api = ApiKey::from_key(range.api_key)?;
            let limit = highest.iter().find(|(limited, _)| *limited == api);
            let version = limit.map_or(api.max_version(), |(_, version)| *version);
            let version = version.min(range.max_version);
            (version >= range.min_version.max(api.min_version())).then_some((api, version))
        });
        Self(common.collect())
    }

    /// Returns the version of an API, if both sides support one.
    #[must_use]
    pub fn of(&self, api: ApiKey) -> Option<i16> {
        self.0.get(&api).copied()
    }
}
