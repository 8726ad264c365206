//! Why a broker cannot store or read a partition.
//!
//! An acknowledgement has room for a code only, and so has the end of a stream. The broker that gave it knows more, and is asked.

use std::time::Duration;

use millrace_model::LogId;
use millrace_wire::{Request, Response};

use crate::{Client, control};

/// Who waits for the reason has waited for the answer itself before.
const REASON_TIMEOUT: Duration = Duration::from_secs(1);

impl Client {
    /// What the broker that leads a partition says is wrong with its log, if it says anything soon. Earlier versions do not.
    pub(crate) async fn reason(&self, log: LogId) -> Option<String> {
        let path = {
            let directory = self.shared().directory();
            let (topic, partition) = (directory.name(log.topic)?, log.partition);
            format!("/troubles?format=message&topic={topic}&partition={partition}")
        };
        let (link, request) = (self.link(log), Request::Observe { path });
        let asked = control::request(&link, &request);
        match self.shared().runtime.timeout(REASON_TIMEOUT, asked).await {
            Some(Ok(Response::Text(text))) => text.lines().next().map(str::to_owned),
            _ => None,
        }
    }
}
