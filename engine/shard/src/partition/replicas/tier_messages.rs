//! A stream's outgoing messages about tiered logs: the tier state, and the state from which a
//! follower restarts.
//!
//! They have their own queue, because a later watermark must not replace them.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use bytes::{Bytes, BytesMut};
use millrace_model::{ErrorCode, LogId, TierState};
use millrace_net::task_watch::{Work, named};
use millrace_replication::partition::SessionId;
use millrace_runtime::{Class, spawn};
use millrace_wire::{LeaderBody, LeaderRecord, MAX_RUN_LEN};

use super::sending::FollowerStream;
use super::snapshots::restart_message;
use super::stream::put_record;
use crate::partition::Partition;

/// A message and the bytes that follow its record.
type Message = (LeaderBody, Option<Bytes>);

/// At most one queued message and one read for each partition.
#[derive(Default)]
pub(super) struct TierMessages {
    queued: RefCell<BTreeMap<LogId, (SessionId, Message)>>,
    /// The latest session that waits for each read. A read may outlast a subscription.
    restarts: RefCell<BTreeMap<LogId, SessionId>>,
}

impl TierMessages {
    /// Moves all queued messages to a write.
    pub(super) fn drain(&self, records: &mut BytesMut, chunks: &mut Vec<Bytes>) {
        while let Some((log, (session, (body, run)))) = self.queued.borrow_mut().pop_first() {
            let session = session.number;
            put_record(&LeaderRecord { log, session, body }, records);
            if let Some(run) = run {
                chunks.extend([records.split().freeze(), run]);
            }
        }
    }
}

impl FollowerStream {
    /// Queues the tier state for a follower whose log has been verified in `session`. The byte after
    /// the state is 1 if the follower must not evict.
    pub(crate) fn send_tier(
        &self,
        log: LogId,
        session: SessionId,
        tier: TierState,
        suspends_evictions: bool,
    ) {
        let run: Bytes = tier
            .encode()
            .into_iter()
            .chain([u8::from(suspends_evictions)])
            .collect();
        let len = run.len() as u32;
        self.queue(log, session, (LeaderBody::Tier { len }, Some(run)));
    }

    /// Restarts the follower's log. The state is read in a separate task, so that the stream does
    /// not wait for the disk.
    pub(super) fn restart_tiered(self: &Rc<Self>, partition: Rc<Partition>, session: SessionId) {
        let log = partition.id();
        if self
            .tiers
            .restarts
            .borrow_mut()
            .insert(log, session)
            .is_some()
        {
            return;
        }
        let stream = Rc::clone(self);
        let reading = async move {
            let message = read_restart(&partition).await.unwrap_or_else(|error| {
                millrace_log::warn!(
                    partition = partition.name(),
                    error,
                    "cannot read the state for a new replica"
                );
                (LeaderBody::refused(ErrorCode::KafkaStorageError), None)
            });
            let session = stream.tiers.restarts.borrow_mut().remove(&log);
            let is_current = |it: &SessionId| {
                partition
                    .sessions()
                    .is_serving(stream.follower, &stream, *it)
            };
            if let Some(session) = session.filter(is_current) {
                stream.queue(log, session, message);
            }
        };
        spawn(Class::CatchUp, named(Work::CatchUp, reading)).detach();
    }

    fn queue(&self, log: LogId, session: SessionId, message: Message) {
        self.tiers
            .queued
            .borrow_mut()
            .insert(log, (session, message));
        self.request_flush();
    }
}

async fn read_restart(partition: &Partition) -> Result<Message, String> {
    let start = partition.log().tiered_start().await;
    let Some(start) = start.map_err(|error| error.to_string())? else {
        let ends = partition.log().ends();
        // A plain restart would make the local start the follower's log start offset.
        return match ends.stored <= ends.start {
            true => Ok(restart_message(partition)),
            false => Err("the state at the local start offset is unknown".to_owned()),
        };
    };
    let run = start.encode();
    match u32::try_from(run.len()) {
        Ok(len) if run.len() <= MAX_RUN_LEN => Ok((LeaderBody::TieredStart { len }, Some(run))),
        _ => Err(format!("the producer state exceeds {MAX_RUN_LEN} bytes")),
    }
}
