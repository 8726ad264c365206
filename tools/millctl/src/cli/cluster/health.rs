//! `millctl cluster health`: lists the cluster's problems, most severe first.

use std::collections::BTreeMap;
use std::time::Duration;

use millrace_client::{Client, ClientError};
use millrace_latency::{SingleReplicas, TroublesDocument};
use millrace_model::BrokerId;
use millrace_wire::{BrokerMode, ClusterDescription, Trouble, TroubledPartition};
use serde::Serialize;

use super::super::connect::failure;
use super::super::exit::{Exit, Failure};
use super::super::output::Output;
use super::describe::{Partitions, mode};
use super::{copies, listed};

/// Timeout for a broker's report on its logs.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Serialize)]
struct Health {
    healthy: bool,
    problems: Vec<String>,
    /// Risks that do not make the cluster unhealthy.
    warnings: Vec<String>,
    partitions: Partitions,
    metadata: Vec<copies::CopySummary>,
}

pub(super) async fn run(client: &Client, output: &Output) -> Result<(), Failure> {
    let found = client.describe_cluster().await;
    let found = found.map_err(|error| failure(&error))?;
    let metadata = copies::look(client).await;
    let mut problems = problems(&found);
    problems.splice(0..0, copies::problems(&metadata));
    let mut warnings = Vec::from_iter(single_replicas(client).await);
    let (causes, troubles) = troubles(client, &found, &mut warnings).await;
    problems.splice(0..0, causes);
    problems.extend(troubles);
    let health = Health {
        healthy: problems.is_empty(),
        problems,
        warnings,
        partitions: found.partitions.into(),
        metadata: copies::shown(&metadata),
    };
    output.result(&health, |h| {
        let mut lines = match h.healthy {
            true => vec!["the cluster is healthy".to_owned()],
            false => h.problems.clone(),
        };
        lines.extend(h.warnings.iter().map(|it| format!("warning: {it}")));
        lines.join("\n")
    })?;
    match health.healthy {
        true => Ok(()),
        false => Err(Failure::new(Exit::Other, "the cluster is not healthy")),
    }
}

/// Returns the warning about partitions with one replica. Older brokers do not report them.
async fn single_replicas(client: &Client) -> Option<String> {
    let page = client.observe("/single-replicas").await.ok()?;
    let single = serde_json::from_str::<Option<SingleReplicas>>(&page).ok()??;
    Some(format!(
        "{single}; add replicas with `{}`",
        single.command()
    ))
}

/// Queries all running brokers concurrently and returns their disk problems and their log problems.
async fn troubles(
    client: &Client,
    found: &ClusterDescription,
    warnings: &mut Vec<String>,
) -> (Vec<String>, Vec<String>) {
    let running = found.brokers.iter();
    // The broker that answered describes itself as fenced while its metadata is outdated.
    let running = running.filter(|it| it.mode != BrokerMode::Fenced || it.info.id == found.broker);
    let asked = running.map(|standing| {
        let (client, broker) = (client.clone(), standing.info.id);
        let asking = async move {
            let telling = client.observe_at(broker, "/troubles?format=json");
            tokio::time::timeout(ANSWER_TIMEOUT, telling).await
        };
        (broker, tokio::spawn(asking))
    });
    let (mut disks, mut problems) = (Vec::new(), Vec::new());
    let mut keys = BTreeMap::<_, Vec<u32>>::new();
    for (broker, asking) in asked.collect::<Vec<_>>() {
        let Ok(told) = asking.await else { continue };
        let late = |_| {
            Err(ClientError::TimedOut {
                what: "the request",
                after: ANSWER_TIMEOUT,
            })
        };
        let told = told.unwrap_or_else(late);
        disks.extend(told.as_ref().ok().and_then(|told| disk_of(broker, told)));
        if let Ok(Ok(report)) = told
            .as_deref()
            .map(serde_json::from_str::<TroublesDocument>)
        {
            disks.extend(
                report
                    .storage
                    .iter()
                    .map(|it| format!("broker {broker}: {it}")),
            );
            let set_aside = report.set_aside.iter();
            warnings.extend(
                set_aside.map(|it| format!("broker {broker}: {it}; see `millctl log set-aside`")),
            );
            keys.entry(report.delegation_key)
                .or_default()
                .push(broker.0);
        }
        problems.extend(troubles_of(broker, told));
    }
    problems.extend(key_mismatch(&keys));
    (disks, problems)
}

/// Describes the brokers, grouped by the fingerprint of their delegation token key, if they disagree.
fn key_mismatch(keys: &BTreeMap<Option<u16>, Vec<u32>>) -> Option<String> {
    let groups = keys.iter().map(|(key, brokers)| match key {
        Some(_) => format!("one value on {}", listed(brokers)),
        None => format!("not set on {}", listed(brokers)),
    });
    let groups = groups.collect::<Vec<_>>().join("; ");
    (keys.len() > 1)
        .then(|| format!("delegation.token.secret.key differs between brokers: {groups}"))
}

fn disk_of(broker: BrokerId, told: &str) -> Option<String> {
    let document = serde_json::from_str::<TroublesDocument>(told).ok()?;
    let fault = document.disk?;
    if document.is_cpu_throttled && fault != "full" {
        return Some(format!(
            "writes of broker {broker} are {fault} while its CPU quota throttles it"
        ));
    }
    Some(format!("the disk of broker {broker} is {fault}"))
}

fn troubles_of(broker: BrokerId, told: Result<String, ClientError>) -> Vec<String> {
    let told = match told {
        Ok(told) => told,
        // Older brokers do not support this report.
        Err(ClientError::Broker { .. }) => return Vec::new(),
        Err(error) => {
            return vec![format!(
                "broker {broker} did not report the state of its partitions: {error}"
            )];
        }
    };
    let TroublesDocument {
        certificates,
        total,
        troubles,
        ..
    } = serde_json::from_str(&told).unwrap_or_default();
    let more = total.saturating_sub(troubles.len() as u64);
    let kept = certificates.into_iter().map(|why| {
        format!(
            "broker {broker} keeps its previous certificates because the new ones cannot be used: {why}"
        )
    });
    let said = troubles.into_iter().map(|it| {
        format!(
            "{}-{} on broker {broker}: {}",
            it.topic, it.partition, it.message
        )
    });
    let more = (more > 0).then(|| format!("and {more} more partitions on broker {broker}"));
    kept.chain(said).chain(more).collect()
}

fn problems(found: &ClusterDescription) -> Vec<String> {
    let mut problems = Vec::new();
    if found.controller.is_none() {
        problems.push(
            "this broker knows no leader of the metadata quorum: metadata cannot be changed"
                .to_owned(),
        );
    }
    // The responding broker's metadata may be empty or stale, and wrongly look healthy.
    let own = found.brokers.iter().find(|it| it.info.id == found.broker);
    match own.map(|it| it.mode) {
        None => problems.push(format!(
            "the responding broker {} is not registered in its cluster, or has not yet seen its \
             registration; see its log for the reason",
            found.broker
        )),
        Some(BrokerMode::Fenced) => problems.push(format!(
            "the responding broker {} has not joined its cluster, so its metadata may be out of \
             date: use another broker, or try again later",
            found.broker
        )),
        Some(BrokerMode::Active | BrokerMode::ShuttingDown) => {}
    }
    for standing in &found.brokers {
        let is_said = standing.info.id == found.broker && standing.mode == BrokerMode::Fenced;
        if standing.mode != BrokerMode::Active && !is_said {
            problems.push(format!(
                "broker {} is {}: it holds {} partitions",
                standing.info.id,
                mode(standing.mode),
                standing.replicas
            ));
        }
    }
    let is_registered = |id| found.brokers.iter().any(|it| it.info.id == id);
    for voter in found.quorum.iter().filter(|it| it.votes) {
        if !is_registered(voter.broker) && voter.broker != found.broker {
            problems.push(format!(
                "broker {} is a voter in the metadata quorum but is not registered: it has not \
                 joined yet, or it was unregistered and has not been replaced yet",
                voter.broker
            ));
        }
    }
    problems.extend(found.troubled.iter().map(said));
    let counts = found.partitions;
    let all = counts.leaderless.max(counts.under_min_in_sync);
    let all = all.max(counts.under_replicated);
    let named = u32::try_from(found.troubled.len()).unwrap_or(u32::MAX);
    if all > named {
        problems.push(format!("and {} more partitions", all - named));
    }
    problems
}

fn said(partition: &TroubledPartition) -> String {
    let ids = |brokers: &[BrokerId]| {
        let ids: Vec<u32> = brokers.iter().map(|id| id.0).collect();
        listed(&ids)
    };
    let what = match partition.trouble {
        Trouble::Leaderless => "has no leader",
        Trouble::UnderMinInSync => "has fewer in-sync replicas than min.insync.replicas",
        Trouble::UnderReplicated => "is under-replicated",
    };
    let in_sync = match partition.in_sync.as_slice() {
        [] => "none",
        brokers => &ids(brokers),
    };
    let way_out = match partition.trouble {
        Trouble::Leaderless => {
            "; no running replica is known to have all records: start the brokers of these \
             replicas and repair their disks, or accept data loss by setting \
             `unclean.leader.election.enable=true` on the topic"
        }
        Trouble::UnderMinInSync | Trouble::UnderReplicated => "",
    };
    format!(
        "{}-{} {what}: replicas {}, in sync {in_sync}{way_out}",
        partition.topic,
        partition.partition,
        ids(&partition.replicas),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use millrace_model::{BrokerEpoch, PartitionId};
    use millrace_wire::{BrokerInfo, BrokerStanding, PartitionCounts, QuorumMember};

    fn cluster() -> ClusterDescription {
        ClusterDescription {
            cluster_id: "c".into(),
            broker: BrokerId(1),
            controller: Some(BrokerId(1)),
            term: 1,
            committed: 1,
            quorum: Vec::new(),
            feature_level: 1,
            brokers: vec![BrokerStanding {
                info: BrokerInfo {
                    id: BrokerId(1),
                    address: None,
                    shards: 1,
                    rack: None,
                    serves: true,
                },
                mode: BrokerMode::Active,
                cordoned: false,
                epoch: BrokerEpoch(1),
                leaders: 1,
                replicas: 1,
            }],
            partitions: PartitionCounts::default(),
            troubled: Vec::new(),
        }
    }

    #[test]
    fn brokers_with_different_delegation_keys_are_named() {
        let mut keys = BTreeMap::from([(Some(7), vec![1, 2])]);
        assert_eq!(key_mismatch(&keys), None);
        keys.insert(None, vec![3]);
        assert!(
            key_mismatch(&keys).is_some_and(|it| it.ends_with("not set on 3; one value on 1,2"))
        );
    }

    #[test]
    fn brokers_say_what_is_wrong_with_their_logs() {
        let told = r#"{"version":1,"not_ready":null,"total":3,"troubles":[
            {"topic":"orders","partition":1,"trouble":"disk_full","since_ms":5,"message":"the disk is full"}]}"#;
        assert_eq!(
            troubles_of(BrokerId(2), Ok(told.to_owned())),
            [
                "orders-1 on broker 2: the disk is full",
                "and 2 more partitions on broker 2"
            ]
        );
        let told = r#"{"version":1,"not_ready":null,"certificates":["a.pem: expired"],"total":0,"troubles":[]}"#;
        let kept = troubles_of(BrokerId(2), Ok(told.to_owned()));
        assert!(kept[0].starts_with("broker 2 keeps") && kept[0].ends_with("a.pem: expired"));
        let silent = troubles_of(BrokerId(2), Err(ClientError::Closed));
        assert!(
            silent[0].starts_with("broker 2 did not report"),
            "{silent:?}"
        );
        let old = ClientError::Broker {
            code: millrace_model::ErrorCode::InvalidRequest,
            message: "nothing is told there".to_owned(),
        };
        assert!(troubles_of(BrokerId(2), Err(old)).is_empty());
    }

    #[test]
    fn a_cluster_without_trouble_is_healthy() {
        assert!(problems(&cluster()).is_empty());
    }

    #[test]
    fn a_new_cluster_is_healthy_when_all_its_voters_have_joined() {
        let voter = |id| QuorumMember {
            broker: BrokerId(id),
            votes: true,
            lag: None,
        };
        let found = ClusterDescription {
            quorum: vec![voter(1), voter(2)],
            ..cluster()
        };
        let problems = problems(&found);
        assert_eq!(problems.len(), 1, "{problems:?}");
        assert!(
            problems[0].starts_with("broker 2 is a voter"),
            "{problems:?}"
        );
    }

    #[test]
    fn a_broker_that_is_not_registered_says_so() {
        let found = ClusterDescription {
            brokers: Vec::new(),
            ..cluster()
        };
        let problems = problems(&found);
        assert!(problems[0].contains("not registered"), "{problems:?}");
    }

    #[test]
    fn a_broker_that_has_not_joined_yet_does_not_know() {
        let mut found = cluster();
        found.brokers[0].mode = BrokerMode::Fenced;
        let problems = problems(&found);
        assert_eq!(problems.len(), 1, "{problems:?}");
        assert!(
            problems[0].contains("has not joined its cluster"),
            "{problems:?}"
        );
    }

    #[test]
    fn what_is_wrong_is_named_and_the_rest_counted() {
        let found = ClusterDescription {
            controller: None,
            partitions: PartitionCounts {
                total: 9,
                under_replicated: 3,
                ..PartitionCounts::default()
            },
            troubled: vec![TroubledPartition {
                topic: "orders".into(),
                partition: PartitionId(2),
                leader: Some(BrokerId(1)),
                replicas: vec![BrokerId(1), BrokerId(2)],
                in_sync: vec![BrokerId(1)],
                trouble: Trouble::UnderReplicated,
            }],
            ..cluster()
        };
        let problems = problems(&found);
        assert!(problems[0].contains("no leader"));
        assert_eq!(
            problems[1],
            "orders-2 is under-replicated: replicas 1,2, in sync 1"
        );
        assert_eq!(problems[2], "and 2 more partitions");
    }
}
