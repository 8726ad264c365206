//! Lets the tasks of a topic's partitions share their metadata requests.
//!
//! A slow broker affects many partitions at once. With one request per partition, each listing all
//! partitions, the clients would overload the cluster and keep it slow.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Instant;

use millrace_model::{LogId, TopicId};

use crate::client::LEADER_CHECK_INTERVAL;
use crate::{Client, ClientError};

/// The last lookup of each topic. A topic's lock is held during its next lookup.
#[derive(Debug, Default)]
pub(crate) struct LeaderLookups(Mutex<HashMap<TopicId, Arc<LastLookup>>>);

type LastLookup = tokio::sync::Mutex<Option<Lookup>>;

#[derive(Debug)]
struct Lookup {
    started_at: Instant,
    ended_at: Instant,
    result: Result<(), ClientError>,
}

// Only the client's own tasks call these. A future of the application may stop being polled while
// it holds the lock.
impl Client {
    /// Refreshes a partition's leader after a rejection or a timeout. Returns whether the leader or
    /// its epoch changed.
    pub(crate) async fn find_leader(&self, log: LogId) -> Result<bool, ClientError> {
        let cached = self.shared().metadata_cache().leader(log);
        let now = self.shared().runtime.now();
        self.look_up_unless(log, |last| last.started_at >= now)
            .await?;
        Ok(self.shared().metadata_cache().leader(log) != cached)
    }

    /// Refreshes the leader of a partition whose broker is silent, unless that was just done. A
    /// failed lookup leaves the leader unchanged.
    pub(crate) async fn check_leader(&self, log: LogId) {
        let now = self.shared().runtime.now();
        let _ = self
            .look_up_unless(log, |last| last.ended_at + LEADER_CHECK_INTERVAL / 2 > now)
            .await;
    }

    async fn look_up_unless(
        &self,
        log: LogId,
        is_recent: impl Fn(&Lookup) -> bool,
    ) -> Result<(), ClientError> {
        let last = self.shared().leader_lookups.of(log.topic);
        let mut last = last.lock().await;
        if let Some(last) = last.as_ref().filter(|last| is_recent(last)) {
            return last.result.clone();
        }
        let started_at = self.shared().runtime.now();
        let result = self.request_leader(log).await.map(drop);
        let ended_at = self.shared().runtime.now();
        last.insert(Lookup {
            started_at,
            ended_at,
            result,
        })
        .result
        .clone()
    }
}

impl LeaderLookups {
    fn of(&self, topic: TopicId) -> Arc<LastLookup> {
        let mut topics = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        Arc::clone(topics.entry(topic).or_default())
    }
}
