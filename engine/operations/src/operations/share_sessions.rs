//! Limits the share sessions of a broker, over all shards and both protocols.

use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;

use millrace_model::ErrorCode;
use millrace_replication::Rejection;
use millrace_services::group_settings;
use millrace_shard::shard::Shard;
use millrace_shard::shard::services::Service;

/// The number of open share sessions. Each shard has a clone.
#[derive(Clone, Default)]
pub struct ShareSessionCount(Arc<AtomicU32>);

impl Service for ShareSessionCount {}

/// Counts as one session until it is dropped.
pub struct ShareSessionPermit(Arc<AtomicU32>);

impl ShareSessionPermit {
    /// # Errors
    /// `SHARE_SESSION_LIMIT_REACHED` if the broker has `group.share.max.share.sessions` sessions.
    pub fn acquire(shard: &Shard, group: &str) -> Result<Self, Rejection> {
        let limit = group_settings::share_settings(shard, group).max_share_sessions;
        let count = &shard.service::<ShareSessionCount>().0;
        match count.try_update(Relaxed, Relaxed, |open| (open < limit).then(|| open + 1)) {
            Ok(_) => Ok(Self(Arc::clone(count))),
            Err(_) => Err(Rejection::new(
                ErrorCode::ShareSessionLimitReached,
                format!("a broker allows {limit} share sessions (group.share.max.share.sessions)"),
            )),
        }
    }
}

impl Drop for ShareSessionPermit {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Relaxed);
    }
}
