//! Asks a broker why it cannot write or read a partition.
//!
//! Acknowledgements and stream resets carry only an error code, so the details need a separate
//! request.

use std::time::Duration;

use millrace_model::LogId;
use millrace_wire::{Request, Response};

use crate::{Client, control};

/// Kept short because the caller has already waited for the failed operation.
const REASON_TIMEOUT: Duration = Duration::from_secs(1);

impl Client {
    /// Returns the leader's description of the problem with a partition's log, if it responds
    /// quickly. Older brokers provide none.
    pub(crate) async fn reason(&self, log: LogId) -> Option<String> {
        let path = {
            let cache = self.shared().metadata_cache();
            let (topic, partition) = (cache.name(log.topic)?, log.partition);
            format!("/troubles?format=message&topic={topic}&partition={partition}")
        };
        let (link, request) = (self.link(log), Request::Observe { path });
        let pending = control::request(&link, &request);
        match self.shared().runtime.timeout(REASON_TIMEOUT, pending).await {
            Some(Ok(Response::Text(text))) => text.lines().next().map(str::to_owned),
            _ => None,
        }
    }
}
