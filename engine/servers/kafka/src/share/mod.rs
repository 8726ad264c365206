//! ShareFetch and ShareAcknowledge (KIP-932): sessions, and the translation to [`queues`].
//!
//! **Invariant:** a request's acknowledgements are applied before it acquires records, and it is
//! answered only when they are committed.
//! **Invariant:** a delivery counts only if its records are put into a response.

mod min_bytes;
mod request;
mod response;
mod session;
mod wait;

use std::rc::Rc;

use futures_lite::future::{or, poll_once, zip};
use millrace_kafka::{
    ShareAcknowledgeRequest, ShareAcknowledgeResponse, ShareFetchRequest, ShareFetchResponse,
};
use millrace_model::{ErrorCode, LogId};
use millrace_operations::operations::names::Operation;
use millrace_operations::operations::queues::{self, Delivery, FetchLimits};
use millrace_replication::Rejection;
use millrace_security::rules::Resource;
use millrace_shard::notice::Signal;
use millrace_shard::shard::Shard;

use crate::context::RequestContext;
use crate::leaders::Leaders;
use min_bytes::Threshold;
use request::RequestedPartitions;
pub(crate) use request::forgotten;
use response::Results;
pub use session::ShareSessions;
pub(crate) use session::{ConnectionSessions, INITIAL_EPOCH};
use session::{FINAL_EPOCH, Session, SessionKey};

/// Handles ShareFetch.
pub(super) async fn fetch(
    shard: &Rc<Shard>,
    context: &RequestContext,
    request: ShareFetchRequest,
) -> ShareFetchResponse {
    let mut handler = Handler::new(shard, context);
    let results = handler.fetch(request).await;
    handler.response(results)
}

/// Handles ShareAcknowledge.
pub(super) async fn acknowledge(
    shard: &Rc<Shard>,
    context: &RequestContext,
    request: ShareAcknowledgeRequest,
) -> ShareAcknowledgeResponse {
    let mut handler = Handler::new(shard, context);
    let results = handler.acknowledge(request).await;
    response::acknowledge(handler.response(results))
}

/// The state of one request.
struct Handler<'a> {
    shard: &'a Rc<Shard>,
    context: &'a RequestContext,
    sessions: &'a ConnectionSessions,
    /// The group's lock duration, once the client is authorized.
    lock_ms: u32,
}

impl<'a> Handler<'a> {
    fn new(shard: &'a Rc<Shard>, context: &'a RequestContext) -> Self {
        let sessions = context
            .share_sessions
            .as_ref()
            .expect("set for share requests");
        Self {
            shard,
            context,
            sessions,
            lock_ms: 0,
        }
    }

    async fn fetch(&mut self, mut request: ShareFetchRequest) -> Result<Results, Rejection> {
        let key = self.authorize(request.group_id.take(), request.member_id.take())?;
        let (limits, forgotten) = (request::limits(&request)?, forgotten(&request)?);
        let partitions = request::partitions(request.topics, request.is_renew_ack)?;
        // The request is not charged to any budget while it waits.
        drop(request.forgotten_topics_data);
        let session = match request.share_session_epoch {
            FINAL_EPOCH => return self.close(&key, partitions).await,
            INITIAL_EPOCH if request::has_acknowledgements(&partitions) => {
                return Err(request::invalid(
                    "the first request of a share session cannot acknowledge records",
                ));
            }
            INITIAL_EPOCH => {
                let opened = self.sessions.open(self.shard, key);
                if opened.is_err() {
                    // Clients retry without a backoff.
                    wait::requested(self.context, request.max_wait_ms).await;
                }
                opened?
            }
            epoch => self.sessions.resume(self.shard, &key, epoch)?,
        };
        self.update_partitions(&session, &partitions, forgotten)?;
        self.commit_and_acquire(
            &session,
            partitions,
            self.within_quota(limits),
            Threshold {
                min_bytes: request.min_bytes.try_into().unwrap_or(0),
                max_wait_ms: request.max_wait_ms,
            },
        )
        .await
    }

    async fn acknowledge(
        &mut self,
        request: ShareAcknowledgeRequest,
    ) -> Result<Results, Rejection> {
        let key = self.authorize(request.group_id, request.member_id)?;
        let partitions = request::partitions(request.topics, request.is_renew_ack)?;
        match request.share_session_epoch {
            FINAL_EPOCH => self.close(&key, partitions).await,
            epoch => {
                self.commit(&*self.sessions.resume(self.shard, &key, epoch)?, partitions)
                    .await
            }
        }
    }

    /// Authorizes the group before its sessions are touched. The operations authorize the topics.
    fn authorize(
        &mut self,
        group: Option<String>,
        member: Option<String>,
    ) -> Result<SessionKey, Rejection> {
        let key = request::session_key(group, member)?;
        self.context
            .caller()
            .authorize(Operation::Read, Resource::group(&key.group))?;
        self.lock_ms = queues::lock_ms(self.shard, &key.group);
        Ok(key)
    }

    fn update_partitions(
        &self,
        session: &Session,
        requested: &RequestedPartitions,
        forgotten: Vec<LogId>,
    ) -> Result<(), Rejection> {
        let consumer = &session.consumer;
        // An unknown topic is added too: the client may have newer metadata, and names it only once.
        for log in requested.keys().filter_map(|key| key.log()) {
            consumer.add(log);
        }
        for log in forgotten {
            consumer.forget(self.shard, log);
        }
        request::check_partition_count(consumer.partition_count())
            .inspect_err(|_| session.close(self.shard))
    }

    fn within_quota(&self, limits: FetchLimits) -> FetchLimits {
        let allowed = match &self.context.charge {
            Some(charge) if charge.withholds_records() => 0,
            Some(charge) => charge.max_to_fetch().unwrap_or(usize::MAX).max(1),
            None => usize::MAX,
        };
        FetchLimits {
            max_bytes: limits.max_bytes.min(allowed),
            ..limits
        }
    }

    /// Acquires records while the acknowledgements are written. Their result does not wait for the
    /// first record.
    async fn commit_and_acquire(
        &self,
        session: &Session,
        requested: RequestedPartitions,
        limits: FetchLimits,
        threshold: Threshold,
    ) -> Result<Results, Rejection> {
        let Some(_permit) = session.fetch_permit() else {
            return self.commit(session, requested).await;
        };
        let (shard, context, caller) = (self.shard, self.context, self.context.caller());
        let (committed, has_acknowledgements) =
            (Signal::default(), request::has_acknowledgements(&requested));
        let committing = async {
            let results = self.commit(session, requested).await;
            if has_acknowledgements {
                committed.raise(());
            }
            results
        };
        let shortened = wait::shortened(shard, context, &session.consumer, limits.mode);
        let stop = or(
            committed.wait(),
            or(wait::requested(context, threshold.max_wait_ms), shortened),
        );
        let acquiring = async {
            let first = queues::fetch(shard, &caller, &session.consumer, limits, stop).await?;
            min_bytes::fill(shard, context, &session.consumer, limits, threshold, first).await
        };
        let (results, deliveries) = zip(committing, acquiring).await;
        let (mut results, deliveries) = (results?, deliveries?);
        let has_disconnected = poll_once(context.later_requests.clone().ended())
            .await
            .is_some();
        // If the ACLs have changed meanwhile, the next request is authorized by the new ones.
        if !has_disconnected
            && session.is_open()
            && shard.access().has_rules(context.rules.as_ref())
        {
            for fetched in deliveries.into_iter().flat_map(Delivery::into_sent) {
                results.add_records(fetched);
            }
        }
        Ok(results)
    }

    /// Commits the last acknowledgements of a session, and releases its other records.
    async fn close(
        &self,
        key: &SessionKey,
        requested: RequestedPartitions,
    ) -> Result<Results, Rejection> {
        let session = self.sessions.resume(self.shard, key, FINAL_EPOCH)?;
        let results = self.commit(&session, requested).await;
        session.close(self.shard);
        results
    }

    /// Commits acknowledgements. Every named partition gets an entry, which the Java client requires.
    async fn commit(
        &self,
        session: &Session,
        requested: RequestedPartitions,
    ) -> Result<Results, Rejection> {
        let (mut results, mut valid) = (Results::default(), Vec::new());
        for (key, ranges) in requested {
            let entry = results.entry(key);
            match (key.log(), ranges) {
                (None, _) => {
                    entry.error_code = ErrorCode::UnknownTopicOrPartition as i16;
                    entry.acknowledge_error_code = entry.error_code;
                }
                (_, Err(rejection)) => results.fail_acknowledgement(key, rejection),
                (_, Ok(ranges)) if ranges.is_empty() => {}
                (Some(log), Ok(ranges)) => valid.push((key, (log, ranges))),
            }
        }
        if !valid.is_empty() {
            let (keys, valid): (Vec<_>, Vec<_>) = valid.into_iter().unzip();
            let outcomes =
                queues::acknowledge(self.shard, &self.context.caller(), &session.consumer, valid)
                    .await?;
            for (key, outcome) in keys.into_iter().zip(outcomes) {
                outcome.unwrap_or_else(|rejection| results.fail_acknowledgement(key, rejection));
            }
        }
        Ok(results)
    }

    fn response(&self, results: Result<Results, Rejection>) -> ShareFetchResponse {
        response::fetch(
            results,
            self.lock_ms,
            Leaders::new(self.shard, self.context, 0),
        )
    }
}
