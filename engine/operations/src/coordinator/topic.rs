//! The coordinator topics, `__consumer_offsets` and `__transaction_state`, and the mapping of names
//! to their partitions.

use std::rc::Rc;

use millrace_config::config::Config;
use millrace_controller::random_topic_id;
use millrace_model::{ErrorCode, LogId, SHORT_BATCH_LEN, TopicId, coordinator_partition};
use millrace_replication::Rejection;
use millrace_replication::cluster::{ClusterRequest, NamedOwner};
use millrace_shard::shard::{Shard, partition_count};

/// The definition of a coordinator topic, which is created on first use.
#[derive(Clone, Copy)]
pub struct CoordinatorTopic {
    pub(super) name: &'static str,
    pub(super) layout: fn(&Config) -> Layout,
}

/// The configured layout of a coordinator topic.
pub(super) struct Layout {
    pub(super) partitions: u32,
    /// The replication factor. It is reduced if there are fewer brokers.
    pub(super) replicas: u32,
    pub(super) segment_bytes: u64,
}

/// An existing coordinator topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct KnownTopic {
    pub(super) id: TopicId,
    /// The partition count at creation. It never changes.
    partitions: u32,
}

impl KnownTopic {
    /// Returns the coordinator log for a group or transactional id.
    pub(super) fn log_of(self, name: &str) -> LogId {
        LogId {
            topic: self.id,
            partition: coordinator_partition(name, self.partitions),
        }
    }
}

impl CoordinatorTopic {
    /// Returns the topic, if it exists.
    pub(super) fn find(self, shard: &Shard) -> Option<KnownTopic> {
        let cluster = shard.metadata().cluster();
        let topic = cluster.topic_by_name(self.name)?;
        Some(KnownTopic {
            id: topic.id,
            partitions: partition_count(topic),
        })
    }

    /// Returns the topic, creating it on first use.
    pub(super) async fn find_or_create(self, shard: &Rc<Shard>) -> Result<KnownTopic, Rejection> {
        if let Some(topic) = self.find(shard) {
            return Ok(topic);
        }
        match self.create(shard).await {
            Ok(()) => {}
            // It was created concurrently.
            Err(rejection) if rejection.code == ErrorCode::TopicAlreadyExists => {}
            Err(rejection) => return Err(rejection),
        }
        let missing = || Rejection::new(ErrorCode::CoordinatorNotAvailable, "try again later");
        self.find(shard).ok_or_else(missing)
    }

    /// Creates the topic. Its settings ensure that records are kept until a checkpoint replaces
    /// them, every write is durable before it is acknowledged, the largest record fits in one
    /// batch, and a wall-clock jump cannot make a timestamp invalid. Segments do not roll by time,
    /// because they would accumulate until the next checkpoint.
    async fn create(self, shard: &Rc<Shard>) -> Result<(), Rejection> {
        let id = random_topic_id().map_err(|error| {
            Rejection::new(ErrorCode::CoordinatorNotAvailable, error.to_string())
        })?;
        let layout = (self.layout)(&shard.config());
        let replication = replication(shard, layout.replicas);
        let any_time = i64::MAX.to_string();
        let settings = [
            ("max.message.bytes", SHORT_BATCH_LEN.to_string()),
            ("message.timestamp.after.max.ms", any_time.clone()),
            ("message.timestamp.before.max.ms", any_time),
            ("message.timestamp.type", "CreateTime".to_owned()),
            (
                "min.insync.replicas",
                min_in_sync(shard, replication).to_string(),
            ),
            ("retention.bytes", "-1".to_owned()),
            ("retention.ms", "-1".to_owned()),
            ("segment.bytes", layout.segment_bytes.to_string()),
            ("segment.ms", i64::MAX.to_string()),
            ("write.caching", "false".to_owned()),
        ];
        let request = ClusterRequest::CreateTopic {
            name: self.name.to_owned(),
            id,
            partitions: layout.partitions,
            replication,
            internal: true,
            overrides: settings
                .into_iter()
                .map(|(name, value)| (name.to_owned(), value))
                .collect(),
        };
        shard.controller().request(request).await.map(drop)
    }
}

/// Returns the configured replication factor, limited to the number of uncordoned brokers.
fn replication(shard: &Shard, configured: u32) -> usize {
    let cluster = shard.metadata().cluster();
    // Brokers that are currently down count too: they catch up when they return.
    let brokers = cluster
        .brokers()
        .filter(|it| cluster.accepts_replicas(it.id));
    brokers.count().min(configured as usize).max(1)
}

/// Returns the default of `min.insync.replicas`, limited so that one replica may be down.
fn min_in_sync(shard: &Shard, replication: usize) -> usize {
    let cluster = shard.metadata().cluster();
    let mut dynamic = cluster.named_configs(&NamedOwner::all_brokers()).iter();
    let dynamic = dynamic
        .find(|it| it.name == "min.insync.replicas")
        .and_then(|it| it.value.parse().ok());
    let default = dynamic.unwrap_or(shard.config().min_insync_replicas as usize);
    default.min(replication - 1).max(1)
}
