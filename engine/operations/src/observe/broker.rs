//! Collects the metrics of all shards, of the groups and of the broker.

use std::rc::Rc;

use millrace_config::file_system;
use millrace_controller::ControllerStatus;
use millrace_macros::boxed;
use millrace_replication::Rejection;
use millrace_replication::cluster::{BrokerState, Cluster};
use millrace_shard::clock;
use millrace_shard::metrics::{
    BrokerReport, BrokersInState, CertificateValidity, ClusterReport, Exposition, FileSystemReport,
    MemberLag, MetadataReport, ProcessReport, Report,
};
use millrace_shard::shard::Shard;
use millrace_shard::shard::pace::offload;
use millrace_wire::PartitionCounts;

use super::{count_partition, health, held_back};
use crate::coordinator::groups;
use crate::operations::storage_status;

/// Approximate number of samples per shard.
const LINES_PER_SHARD: usize = 500;

/// Returns the broker's metrics as text.
///
/// # Errors
/// A shard has stopped.
#[boxed]
pub async fn metrics(shard: &Rc<Shard>, format: Exposition) -> Result<String, Rejection> {
    let collect_local = async |shard: Rc<Shard>| shard.statistics().snapshot().await;
    let shards = shard.on_all(collect_local).await.into_iter();
    let shards = shards.collect::<Result<Vec<_>, _>>()?;
    let groups = groups::report(shard).await?;
    let transactions = held_back::report(shard).await?;
    let broker = broker(shard).await;
    let topics: usize = shards.iter().map(|shard| shard.topics.len()).sum();
    let lines = shards.len() * LINES_PER_SHARD + 4 * topics + 2 * groups.progress.len();
    let render = move || {
        let report = Report {
            shards: &shards,
            broker: &broker,
            groups: &groups,
            transactions: &transactions,
        };
        report.render(format)
    };
    Ok(offload(lines, render).await)
}

async fn broker(shard: &Rc<Shard>) -> BrokerReport {
    // Until the broker has joined, its copy of the metadata is stale.
    let cluster = match shard.check_joined() {
        Ok(()) => Some(cluster(shard).await),
        Err(_) => None,
    };
    // A stopped controller has no status.
    let status = shard.controller().status().await.ok();
    let now = clock::timestamp().0 / 1000;
    let config = shard.config();
    let expiries = shard.certificates().expiries();
    let space = file_system::space(&config.data_dir).ok();
    BrokerReport {
        io: millrace_runtime::kind().to_string(),
        is_ready: health::not_ready(shard).is_none(),
        cluster,
        metadata: status.map(|status| metadata(shard, &status)),
        file_system: space.map(|space| FileSystemReport {
            size: space.total,
            free: space.usable,
        }),
        storage: storage_status::summary(shard).await.ok(),
        certificates: expiries
            .into_iter()
            .map(|(certificate, end)| CertificateValidity {
                certificate,
                seconds: end - now,
            })
            .collect(),
        lost_audit_events: shard.audit().lost(),
        process: ProcessReport::gather().await,
    }
}

/// Counts brokers and partitions. Yields periodically while iterating over the partitions.
async fn cluster(shard: &Shard) -> ClusterReport {
    // The clone is cheap because it shares its contents with the original.
    let cluster: Cluster = shard.metadata().cluster().clone();
    let (mut counts, mut led_locally) = (PartitionCounts::default(), 0);
    let mut pace = shard.pace();
    for topic in cluster.topics() {
        let min = cluster.min_in_sync(topic);
        for (_, partition) in topic.logs() {
            count_partition(partition, min, &mut counts);
            led_locally += u32::from(partition.leader == Some(shard.broker()));
            pace.step().await;
        }
    }
    let in_state = |state, name| {
        let brokers = cluster.brokers().filter(|broker| broker.state == state);
        BrokersInState {
            state: name,
            brokers: u32::try_from(brokers.count()).unwrap_or(u32::MAX),
        }
    };
    ClusterReport {
        brokers: vec![
            in_state(BrokerState::Active, "active"),
            in_state(BrokerState::Fenced, "fenced"),
            in_state(BrokerState::ShuttingDown, "shutting_down"),
        ],
        partitions: counts.total,
        leaderless: counts.leaderless,
        under_replicated: counts.under_replicated,
        under_min_in_sync: counts.under_min_in_sync,
        reassigning: counts.reassigning,
        led_locally,
        disk_fault: cluster.disk_fault(shard.broker()),
    }
}

fn metadata(shard: &Shard, status: &ControllerStatus) -> MetadataReport {
    let quorum = &status.quorum;
    let applied = shard.metadata().cluster().applied();
    let members = quorum.peers.iter().map(|peer| MemberLag {
        broker: peer.id.0,
        lag: quorum.last.0.saturating_sub(peer.matched.0),
    });
    MetadataReport {
        leader: quorum.leader.map(|leader| leader.0),
        is_leader: quorum.leader == Some(shard.broker()),
        term: quorum.term.0,
        lag: quorum.commit.0.saturating_sub(applied.0),
        members: members.collect(),
        has_failed: status.failure.is_some(),
    }
}
