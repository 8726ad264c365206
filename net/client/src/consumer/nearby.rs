//! Follower fetching: reading from a replica in the consumer's rack instead of the leader.
//!
//! The start and end offsets come from the leader, because a follower may lag behind what other
//! consumers have seen. The follower serves the same records in the same order, up to the high
//! watermark it knows. After any error on the follower, the fetcher continues on the leader at the
//! same position, and the leader's response decides whether the error is real.

use std::sync::Arc;
use std::time::Duration;

use millrace_model::{LogId, Offset};
use millrace_wire::OffsetSpec;
use tokio::sync::oneshot;

use crate::link::Link;
use crate::runtime::{Either, race};
use crate::{Client, ClientError};

/// Interval between checks for an in-sync replica in the rack while reading from the leader. A
/// check is one small request, sent only if the rack has a broker.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// The offsets for reading from a replica.
#[derive(Clone, Copy, Debug)]
pub(super) struct Nearby {
    pub(super) start: Offset,
    /// The end of the leader's log, if the consumer does not know its end offset yet.
    pub(super) end: Option<Offset>,
}

/// Finds a replica in the rack, if there is one.
pub(super) async fn find(
    client: &Client,
    rack: &str,
    open: (LogId, OffsetSpec),
    needs_end: bool,
) -> Result<Option<(Arc<Link>, Nearby)>, ClientError> {
    let (log, from) = open;
    let Some(link) = client.replica_in(log, rack).await else {
        return Ok(None);
    };
    let start = match from {
        OffsetSpec::At(offset) => offset,
        other => client.start_at(log, other).await?,
    };
    let end = match needs_end {
        true => Some(client.start_at(log, OffsetSpec::Latest).await?),
        false => None,
    };
    Ok(Some((link, Nearby { start, end })))
}

/// Starts a task that signals when a replica in the rack is available, and then calls `wake`.
/// Dropping the receiver ends it.
pub(super) fn watch(
    client: &Client,
    rack: &Arc<str>,
    log: LogId,
    wake: impl FnOnce() + Send + 'static,
) -> oneshot::Receiver<()> {
    let (mut signal, receiver) = oneshot::channel();
    let (runtime, client, rack) = (&client.shared().runtime, client.clone(), Arc::clone(rack));
    let available = async move {
        loop {
            client.shared().runtime.sleep(CHECK_INTERVAL).await;
            if client.replica_in(log, &rack).await.is_some() {
                return;
            }
        }
    };
    runtime.spawn(async move {
        if let Either::Right(()) = race(signal.closed(), available).await
            && signal.send(()).is_ok()
        {
            wake();
        }
    });
    receiver
}
