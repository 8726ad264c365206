//! Group operations across the cluster, routed to each group's coordinator.

use std::rc::Rc;

use millrace_macros::boxed;
use millrace_model::{BrokerId, ErrorCode, GROUP_OFFSETS_TOPIC};
use millrace_replication::Rejection;
use millrace_replication::cluster::Operation;
use millrace_runtime::collections::HashMap;
use millrace_security::rules::Resource;

use super::{ClusterQueries, ClusterQuery, FailedBroker};
use crate::coordinator::groups::Groups;
use crate::operations::Caller;
use crate::operations::progress::{self, GroupSummary, PartitionProgress};

impl ClusterQueries {
    /// Returns all groups that the caller may describe, and the brokers that did not respond.
    ///
    /// # Errors
    /// This broker's coordinators are not loaded yet.
    #[boxed]
    pub async fn groups(
        self: &Rc<Self>,
        caller: &Caller<'_>,
    ) -> Result<(Vec<GroupSummary>, Vec<FailedBroker>), Rejection> {
        let (coordinators, mut failed_brokers) = self.coordinators();
        let mut groups = progress::list(&self.shard, caller).await?;
        let responses = self
            .call_all(caller, coordinators, &ClusterQuery::Groups)
            .await;
        groups.extend(
            responses
                .0
                .into_iter()
                .flat_map(|(_, response): (_, Vec<_>)| response),
        );
        failed_brokers.extend(responses.1);
        let partitions = groups.iter_mut().flat_map(|summary| &mut summary.places);
        failed_brokers.extend(self.find_remote_end_offsets(caller, partitions).await);
        Ok((groups, failed_brokers))
    }

    /// Returns one group, its coordinator, and the brokers that did not report the end offsets of
    /// its partitions.
    ///
    /// # Errors
    /// The group does not exist, or its coordinator does not respond.
    #[boxed]
    pub async fn group(
        self: &Rc<Self>,
        caller: &Caller<'_>,
        group: &str,
    ) -> Result<(GroupSummary, BrokerId, Vec<FailedBroker>), Rejection> {
        let coordinator = self.coordinator(caller, group).await?;
        let mut summary = match coordinator == self.shard.broker() {
            true => progress::describe(&self.shard, caller, group).await?,
            false => {
                let query = ClusterQuery::Group(group.to_owned());
                self.call(caller, coordinator, &query).await?
            }
        };
        let failed_brokers = self.find_remote_end_offsets(caller, summary.places.iter_mut());
        let failed_brokers = failed_brokers.await;
        Ok((summary, coordinator, failed_brokers))
    }

    /// Sets the offsets of an empty group. Returns one error code per offset, in order.
    ///
    /// # Errors
    /// The group has members, the caller is not authorized, or the coordinator does not respond.
    #[boxed]
    pub async fn set_offsets(
        self: &Rc<Self>,
        caller: &Caller<'_>,
        group: &str,
        offsets: Vec<(String, u32, u64)>,
    ) -> Result<Vec<ErrorCode>, Rejection> {
        let (group, coordinator) = (group.to_owned(), self.coordinator(caller, group).await?);
        if coordinator == self.shard.broker() {
            return progress::set_offsets(&self.shard, caller, group, offsets).await;
        }
        let query = ClusterQuery::Commit(group, offsets);
        let codes: Vec<i16> = self.call(caller, coordinator, &query).await?;
        Ok(codes.into_iter().map(ErrorCode::from_i16).collect())
    }

    /// Deletes a group.
    ///
    /// # Errors
    /// The same as [`ClusterQueries::set_offsets`].
    #[boxed]
    pub async fn delete_group(
        self: &Rc<Self>,
        caller: &Caller<'_>,
        group: &str,
    ) -> Result<(), Rejection> {
        let coordinator = self.coordinator(caller, group).await?;
        match coordinator == self.shard.broker() {
            true => progress::delete(&self.shard, caller, group.to_owned()).await,
            false => {
                let query = ClusterQuery::DeleteGroup(group.to_owned());
                self.call(caller, coordinator, &query).await
            }
        }
    }

    /// Returns the broker that coordinates a group, without creating the offsets topic.
    async fn coordinator(&self, caller: &Caller<'_>, group: &str) -> Result<BrokerId, Rejection> {
        caller.authorize(Operation::Describe, Resource::group(group))?;
        let has_groups = {
            let cluster = self.shard.metadata().cluster();
            cluster.topic_by_name(GROUP_OFFSETS_TOPIC).is_some()
        };
        if !has_groups {
            let message = format!("there is no group `{}`", group.escape_debug());
            return Err(Rejection::new(ErrorCode::GroupIdNotFound, message));
        }
        Groups::of(&self.shard).coordinator_of(group).await
    }

    /// Returns the other brokers that coordinate groups.
    fn coordinators(&self) -> (Vec<BrokerId>, Vec<FailedBroker>) {
        let cluster = self.shard.metadata().cluster();
        let Some(topic) = cluster.topic_by_name(GROUP_OFFSETS_TOPIC) else {
            return (Vec::new(), Vec::new());
        };
        let leaders = topic.partitions.iter().map(|partition| partition.leader);
        let mut leaders: Vec<Option<BrokerId>> = leaders.collect();
        leaders.sort_unstable();
        leaders.dedup();
        let leaderless = leaders.contains(&None).then(|| FailedBroker {
            broker: self.shard.broker(),
            reason: "some groups have no coordinator at present".to_owned(),
            is_unavailable: false,
        });
        let leaders = leaders.into_iter().flatten();
        let others = leaders.filter(|leader| *leader != self.shard.broker());
        (others.collect(), leaderless.into_iter().collect())
    }

    /// Fills in the end offsets of partitions that have no replica on the coordinator's broker.
    async fn find_remote_end_offsets<'a>(
        self: &Rc<Self>,
        caller: &Caller<'_>,
        partitions: impl Iterator<Item = &'a mut PartitionProgress>,
    ) -> Vec<FailedBroker> {
        let (mut local, mut by_broker) = (
            Vec::new(),
            HashMap::<_, Vec<&mut PartitionProgress>>::default(),
        );
        let mut pace = self.shard.pace();
        for partition in partitions.filter(|partition| partition.end.is_none()) {
            pace.step().await;
            let log = progress::log_of(&self.shard, partition);
            match log.map(|log| self.remote_broker_for(log)) {
                Some(Ok(None)) => local.push(partition),
                Some(Ok(Some(broker))) => by_broker.entry(broker).or_default().push(partition),
                _ => {}
            }
        }
        if !local.is_empty() {
            progress::find_ends(&self.shard, local.into_iter()).await;
        }
        let queries = by_broker.iter().map(|(broker, partitions)| {
            let partitions = partitions
                .iter()
                .map(|partition| PartitionProgress::clone(partition));
            (*broker, ClusterQuery::Ends(partitions.collect()))
        });
        let queries: Vec<_> = queries.collect();
        let (responses, failed_brokers) = self
            .call_each::<Vec<PartitionProgress>>(caller, queries)
            .await;
        for (broker, response) in responses {
            let partitions = by_broker.get_mut(&broker).into_iter().flatten();
            for (partition, response) in partitions.zip(response) {
                (partition.end, partition.next_at, partition.log) =
                    (response.end, response.next_at, response.log);
            }
        }
        failed_brokers
    }
}
