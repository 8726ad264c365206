//! Follower fetching: reading from a replica in the consumer's rack instead of the leader.
//!
//! The start and end offsets come from the leader, because a follower may lag behind what other
//! consumers have seen. The follower serves the same records in the same order, up to the high
//! watermark it knows. After any error on the follower, the fetcher continues on the leader at the
//! same position, and the leader's response decides whether the error is real.

use std::future::pending;
use std::time::Duration;

use millrace_model::{ErrorCode, Offset};
use millrace_wire::OffsetSpec;

use super::fetcher::{Fetcher, Item, Source};
use crate::ClientError;
use crate::streams::open_consume_replica;

/// Interval between checks for an in-sync replica in the rack while reading from the leader. A
/// check is one small request, sent only if the rack has a broker.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

impl Fetcher {
    /// Reads from a replica in the rack, if there is one, until its stream ends. Returns where to
    /// resume, and the position if a stream has been opened.
    pub(super) async fn read_nearby(
        &self,
        from: OffsetSpec,
        position: Option<Offset>,
        follows_corruption: &mut bool,
    ) -> (OffsetSpec, Option<Offset>) {
        let mut position = position;
        let reading = self.try_nearby(from, &mut position, follows_corruption);
        match reading.await {
            Ok(()) => {}
            Err(error) => {
                *follows_corruption |= error.code() == ErrorCode::CorruptMessage;
                tracing::debug!(log = %self.log, %error, "stopped fetching from the nearby replica");
            }
        }
        (position.map_or(from, OffsetSpec::At), position)
    }

    async fn try_nearby(
        &self,
        from: OffsetSpec,
        position: &mut Option<Offset>,
        follows_corruption: &mut bool,
    ) -> Result<(), ClientError> {
        let Some(rack) = &self.rack else {
            return Ok(());
        };
        let Some(link) = self.client.replica_in(self.log, rack).await else {
            return Ok(());
        };
        let start = match from {
            OffsetSpec::At(offset) => offset,
            other => self.client.start_at(self.log, other).await?,
        };
        let level = self.client.isolation_level();
        let (mut frames, mut opened) = open_consume_replica(&link, self.log, start, level).await?;
        if position.is_none() {
            let latest = self.client.start_at(self.log, OffsetSpec::Latest).await?;
            opened.high_watermark = opened.high_watermark.max(latest);
            self.notify(Item::Opened(opened));
        }
        let at = position.insert(opened.start);
        let forwarding = self.forward(&link, &mut frames, at, Source::Nearby, follows_corruption);
        Err(forwarding.await)
    }

    /// Resolves when a replica in the rack becomes available. Never resolves if the consumer has no
    /// rack.
    pub(super) async fn rack_replica_available(&self) {
        let Some(rack) = &self.rack else {
            return pending().await;
        };
        loop {
            self.client.shared().runtime.sleep(CHECK_INTERVAL).await;
            if self.client.replica_in(self.log, rack).await.is_some() {
                return;
            }
        }
    }
}
