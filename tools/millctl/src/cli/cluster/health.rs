//! `millctl cluster health`: lists the cluster's problems, most severe first.

use std::collections::BTreeMap;
use std::time::{Duration, UNIX_EPOCH};

use millrace_client::{Client, ClientError};
use millrace_console::health::{
    ClusterSnapshot, Coverage, Finding, Level, LongTransactions, Member, Subject,
};
use millrace_latency::{HeldBackDocument, SingleReplicas};
use millrace_model::{BrokerId, ErrorCode};
use millrace_wire::{BrokerMode, ClusterDescription, PartitionCounts, Trouble, TroubledPartition};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::super::connect::{BrokerOptions, failure};
use super::super::exit::{Exit, Failure};
use super::super::output::Output;
use super::describe::Partitions;
use super::{addresses, copies, format_ids};

/// Timeout for a broker's report on its logs.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Serialize)]
struct Health {
    healthy: bool,
    problems: Vec<String>,
    /// Risks that do not make the cluster unhealthy.
    warnings: Vec<String>,
    /// Information that needs no action.
    notes: Vec<String>,
    partitions: Partitions,
    metadata: Vec<copies::CopySummary>,
}

pub(super) async fn run(
    client: &Client,
    options: &BrokerOptions,
    output: &Output,
) -> Result<(), Failure> {
    let cluster = client.describe_cluster().await;
    let cluster = cluster.map_err(|error| failure(&error))?;
    // A failover is to be reported, not awaited.
    let client = &client.with_retry_timeout(Duration::ZERO);
    let metadata = copies::fetch_states(client).await;
    let (cluster_snapshot, transactions, addresses) = tokio::join!(
        snapshot(client, &cluster),
        transactions(client, &cluster),
        addresses::check(options, &cluster, metadata.first()),
    );
    let mut findings = cluster_snapshot.findings();
    findings.extend(transactions);
    let unhealthy = [Level::Failure, Level::Degraded];
    let (causes, others) =
        findings.split_at(findings.partition_point(|it| it.subject < Subject::Cluster));
    let problems = [
        texts(causes, &unhealthy),
        addresses.other_clusters,
        copies::problems(&metadata),
        texts(others, &unhealthy),
        partitions(&cluster.troubled, cluster.partitions),
    ]
    .concat();
    let mut notes = texts(&findings, &[Level::Note]);
    let reassigning = cluster.partitions.reassigning;
    notes.extend((reassigning > 0).then(|| format!("reassignments in progress: {reassigning}")));
    let health = Health {
        healthy: problems.is_empty(),
        problems,
        warnings: [addresses.unchecked, texts(&findings, &[Level::Warning])].concat(),
        notes,
        partitions: cluster.partitions.into(),
        metadata: copies::summaries(&metadata),
    };
    output.result(&health, |h| {
        let mut lines = match h.healthy {
            true => vec!["the cluster is healthy".to_owned()],
            false => h.problems.clone(),
        };
        lines.extend(h.warnings.iter().map(|it| format!("warning: {it}")));
        lines.extend(h.notes.iter().map(|it| format!("note: {it}")));
        lines.join("\n")
    })?;
    match health.healthy {
        true => Ok(()),
        false => Err(Failure::new(Exit::Other, "the cluster is not healthy")),
    }
}

fn texts(findings: &[Finding], levels: &[Level]) -> Vec<String> {
    let selected = findings.iter().filter(|it| levels.contains(&it.level));
    let text = |Finding { text, subject, .. }: &Finding| match subject {
        Subject::SingleReplicas(command) => format!("{text}; add replicas with `{command}`"),
        Subject::SetAside(_) => format!("{text}; see `millctl log set-aside`"),
        Subject::Transactions => format!("{text}; see `millctl transactions hanging`"),
        _ => text.clone(),
    };
    selected.map(text).collect()
}

async fn snapshot(client: &Client, cluster: &ClusterDescription) -> ClusterSnapshot {
    let voters = cluster.quorum.iter().filter(|it| it.votes);
    let members = cluster.brokers.iter().map(|it| Member {
        id: it.info.id,
        mode: it.mode,
        replicas: it.replicas,
    });
    ClusterSnapshot {
        responder: cluster.broker,
        controller: cluster.controller,
        voters: voters.map(|it| it.broker).collect(),
        members: members.collect(),
        reports: reports(client, cluster, "/troubles?format=json").await,
        single_replicas: single_replicas(client).await,
    }
}

/// Older brokers do not report partitions with one replica.
async fn single_replicas(client: &Client) -> Option<SingleReplicas> {
    serde_json::from_str(&client.observe("/single-replicas").await.ok()?).ok()?
}

async fn transactions(client: &Client, cluster: &ClusterDescription) -> Option<Finding> {
    let reports = reports::<HeldBackDocument>(client, cluster, "/held-back?format=json").await;
    let is_complete = |it: &HeldBackDocument| it.total == it.partitions.len() as u64;
    let coverage = match reports
        .values()
        .all(|it| it.as_ref().is_ok_and(is_complete))
    {
        true => Coverage::Complete,
        false => Coverage::Partial,
    };
    let blocked = reports.into_values().flatten().flat_map(|it| it.partitions);
    let now_ms = i64::try_from(UNIX_EPOCH.elapsed().ok()?.as_millis()).ok()?;
    Some(LongTransactions::select(blocked.collect(), now_ms)?.finding(None, coverage))
}

/// Requests a page from all running brokers concurrently. Omits those whose release lacks it.
async fn reports<T: DeserializeOwned>(
    client: &Client,
    cluster: &ClusterDescription,
    path: &'static str,
) -> BTreeMap<BrokerId, Result<T, String>> {
    let mut requests = JoinSet::new();
    for broker in &cluster.brokers {
        let (client, id) = (client.clone(), broker.info.id);
        // The responding broker describes itself as fenced while its metadata is outdated.
        if broker.mode != BrokerMode::Fenced || id == cluster.broker {
            requests.spawn(async move {
                (
                    id,
                    timeout(RESPONSE_TIMEOUT, client.observe_at(id, path)).await,
                )
            });
        }
    }
    let timed_out = ClientError::TimedOut {
        what: "the request",
        after: RESPONSE_TIMEOUT,
    };
    let responses = requests.join_all().await.into_iter();
    responses
        .filter_map(|(id, it)| Some((id, parse(it.unwrap_or_else(|_| Err(timed_out.clone())))?)))
        .collect()
}

fn parse<T: DeserializeOwned>(response: Result<String, ClientError>) -> Option<Result<T, String>> {
    match response {
        Ok(text) => Some(serde_json::from_str(&text).map_err(|error| error.to_string())),
        Err(error) if error.code() == ErrorCode::InvalidRequest => None,
        Err(error) => Some(Err(error.to_string())),
    }
}

fn partitions(listed: &[TroubledPartition], counts: PartitionCounts) -> Vec<String> {
    let total = counts
        .leaderless
        .max(counts.under_min_in_sync)
        .max(counts.under_replicated);
    let unlisted = (total as usize).saturating_sub(listed.len());
    let unlisted = (unlisted > 0).then(|| format!("and {unlisted} more partitions"));
    listed.iter().map(format_problem).chain(unlisted).collect()
}

fn format_problem(partition: &TroubledPartition) -> String {
    let ids = |brokers: &[BrokerId]| {
        let ids: Vec<u32> = brokers.iter().map(|id| id.0).collect();
        format_ids(&ids)
    };
    let problem = match partition.trouble {
        Trouble::Leaderless => "has no leader",
        Trouble::UnderMinInSync => "has fewer in-sync replicas than min.insync.replicas",
        Trouble::UnderReplicated => "is under-replicated",
    };
    let in_sync = match partition.in_sync.as_slice() {
        [] => "none",
        brokers => &ids(brokers),
    };
    let advice = match partition.trouble {
        Trouble::Leaderless => {
            "; no running replica is known to have all records: start the brokers of these \
             replicas and repair their disks, or accept data loss by setting \
             `unclean.leader.election.enable=true` on the topic"
        }
        Trouble::UnderMinInSync | Trouble::UnderReplicated => "",
    };
    format!(
        "{}-{} {problem}: replicas {}, in sync {in_sync}{advice}",
        partition.topic,
        partition.partition,
        ids(&partition.replicas),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use millrace_model::PartitionId;

    #[test]
    fn only_an_older_broker_may_lack_a_report() {
        let rejected = |code| {
            parse::<u8>(Err(ClientError::Broker {
                code,
                message: String::new(),
            }))
        };
        assert_eq!(rejected(ErrorCode::InvalidRequest), None);
        assert!(matches!(rejected(ErrorCode::RequestTimedOut), Some(Err(_))));
        assert!(matches!(
            parse::<u8>(Err(ClientError::Closed)),
            Some(Err(_))
        ));
    }

    #[test]
    fn unlisted_partitions_are_counted() {
        let counts = PartitionCounts {
            under_replicated: 3,
            ..PartitionCounts::default()
        };
        let listed = TroubledPartition {
            topic: "orders".into(),
            partition: PartitionId(2),
            leader: Some(BrokerId(1)),
            replicas: vec![BrokerId(1), BrokerId(2)],
            in_sync: vec![BrokerId(1)],
            trouble: Trouble::UnderReplicated,
        };
        assert_eq!(
            partitions(&[listed], counts),
            [
                "orders-2 is under-replicated: replicas 1,2, in sync 1",
                "and 2 more partitions"
            ]
        );
    }
}
