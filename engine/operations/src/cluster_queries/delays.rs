//! Counts the delayed records of the cluster.

use std::collections::BTreeMap;
use std::rc::Rc;

use millrace_macros::boxed;
use millrace_model::Timestamp;
use millrace_replication::Rejection;
use millrace_replication::cluster::{ClusterTopic, Operation};
use millrace_security::rules::Resource;
use millrace_shard::shard::{overrides, topic_settings_of};
use millrace_wire::DelayedRecords;

use super::{ClusterQueries, ClusterQuery, FailedBroker};
use crate::operations::Caller;
use crate::operations::delays::{self, PartitionDelays};

impl ClusterQueries {
    /// Returns the totals of one or all topics with delayed delivery that the caller may describe,
    /// and the brokers that did not respond.
    ///
    /// # Errors
    /// A shard has stopped.
    #[boxed]
    pub async fn delayed_records(
        self: &Rc<Self>,
        caller: &Caller<'_>,
        topic: Option<&str>,
    ) -> Result<(BTreeMap<String, DelayedRecords>, Vec<FailedBroker>), Rejection> {
        let (cluster, mut pace) = (self.shard.metadata().cluster().clone(), self.shard.pace());
        let empty = |it: &ClusterTopic| {
            let is_requested = topic.is_none_or(|name| *name == *it.name)
                && overrides(it, "delivery.delay.max.ms")
                && topic_settings_of(&self.shard, it).delays()
                && caller.can(Operation::Describe, Resource::topic(&it.name));
            let missing_partitions = u32::try_from(it.partitions.len()).unwrap_or(u32::MAX);
            is_requested.then(|| {
                (
                    it.name.to_string(),
                    DelayedRecords {
                        missing_partitions,
                        ..DelayedRecords::default()
                    },
                )
            })
        };
        let mut totals = BTreeMap::from_iter(pace.filter_map(cluster.topics(), empty).await);
        if totals.is_empty() {
            return Ok((totals, Vec::new()));
        }
        let local = delays::list(&self.shard, caller, topic).await?;
        let query = ClusterQuery::Delays(topic.map(str::to_owned));
        let (others, failed) = self
            .call_all::<Vec<PartitionDelays>>(caller, self.other_brokers(), &query)
            .await;
        for partition in others.into_iter().flat_map(|(_, it)| it).chain(local) {
            if let Some(total) = totals.get_mut(&partition.topic) {
                total.records += partition.records;
                total.bytes += partition.bytes;
                total.late_ms = total.late_ms.max(partition.late_ms);
                total.next_due = total
                    .next_due
                    .into_iter()
                    .chain(partition.next_due_ms.map(Timestamp))
                    .min();
                total.missing_partitions = total.missing_partitions.saturating_sub(1);
            }
            pace.step().await;
        }
        Ok((totals, failed))
    }
}
