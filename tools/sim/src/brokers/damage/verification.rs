//! Runs `millctl cluster verify` in a [`Script`].

use millrace_model::BrokerId;
use millrace_wire::{LogRequest, LogResponse, Request, Response, ScrubProgress};

use crate::brokers::native::NativeLink;
use crate::brokers::tiering::Script;

impl Script {
    /// Starts a requested pass of a broker's scrubber, or returns the progress of the last one.
    pub fn scrub(&self, broker: u32, start: bool) -> ScrubProgress {
        self.retry("a scrubber responds", async move |_| {
            let request = Request::Logs(Box::new(LogRequest::Scrub { start }));
            let link = NativeLink::connect(BrokerId(broker)).await?;
            match link.call(&request).await?.ok()? {
                Response::Logs(response) => match *response {
                    LogResponse::Scrub(progress) => Some(progress),
                    other => panic!("expected a scrubber's progress, got {other:?}"),
                },
                other => panic!("expected a response about logs, got {other:?}"),
            }
        })
    }

    /// Validates a broker's logs and compares them with those of their leaders.
    pub fn verify(&self, broker: u32) -> ScrubProgress {
        self.scrub(broker, true);
        self.until("a scrubber finishes", || {
            !self.scrub(broker, false).is_running
        });
        self.scrub(broker, false)
    }
}
