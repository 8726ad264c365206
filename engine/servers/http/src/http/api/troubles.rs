//! The problems on the overview page. Causes come before their effects, and an effect on many topics
//! is reported once.

use std::time::Duration;

use futures_lite::future::or;
use millrace_console::answers::{Broker, Severity, Trouble};
use millrace_console::commands;
use millrace_console::sentences::{self, PartitionProblem, counted};
use millrace_latency::HeldBackEntry;
use millrace_latency::words::visible;
use millrace_operations::observe::{ClusterSummary, TopicFilter, UnhealthyTopic};
use millrace_replication::cluster::Operation;
use millrace_runtime::sleep;
use millrace_security::rules::Resource;
use millrace_shard::clock;

use super::{Request, transactions};
use crate::http::console::Brokers;

/// Maximum number of problems in a response. The most severe are kept.
const MAX_TROUBLES: usize = 50;

/// Maximum topics, or logs of one broker, that are reported individually.
const MAX_NAMED: usize = 3;

/// A transaction is reported when it has blocked a partition for this long. It is half of the
/// clients' default timeout.
const LONG_TRANSACTION_MS: i64 = 30_000;

/// Timeout for finding such transactions, which may read from a slow disk.
const TRANSACTIONS_TIMEOUT: Duration = Duration::from_secs(3);

/// Maximum characters shown of a transactional ID.
const ID_LEN: usize = 100;

/// Returns the cluster's problems, most severe first.
pub(super) async fn all(
    request: &Request<'_>,
    brokers: &[Broker],
    glance: &ClusterSummary,
    heard: &Brokers,
) -> Vec<Trouble> {
    let caller = request.caller();
    let may_describe = |topic: &str| caller.can(Operation::Describe, Resource::topic(topic));
    let mut others = of_storage(heard);
    others.extend(of_logs(heard, &may_describe));
    others.extend(of_topics(&glance.ill, &may_describe));
    let timeout = async {
        sleep(TRANSACTIONS_TIMEOUT).await;
        let text = "The check for hanging transactions timed out.".to_owned();
        vec![about_transactions(Severity::Warn, text)]
    };
    others.extend(or(of_transactions(request, brokers), timeout).await);
    let single = glance.single_replicas.iter();
    others.extend(single.map(|it| trouble(Severity::Warn, format!("{it}."), it.command())));
    others.sort_by_key(|trouble| trouble.severity);
    let severity = others
        .first()
        .map_or(Severity::Warn, |worst| worst.severity);
    let gone = brokers
        .iter()
        .filter(|broker| !broker.answers)
        .map(|broker| {
            let Broker { id, replicas, .. } = broker;
            let text = format!("Broker {id} is unavailable. Its {replicas} replicas are offline.");
            Trouble {
                broker: Some(*id),
                ..trouble(severity, text, "millctl cluster describe")
            }
        });
    gone.chain(others).take(MAX_TROUBLES).collect()
}

fn of_storage(heard: &Brokers) -> Vec<Trouble> {
    let mut all = Vec::new();
    for (id, about) in heard.now.iter() {
        all.extend(about.storage.iter().map(|problem| {
            let text = format!("Broker {id}: {problem}.");
            Trouble {
                page: Some("disks"),
                ..trouble(Severity::Bad, text, "millctl storage status")
            }
        }));
    }
    all.sort_by(|a, b| a.text.cmp(&b.text));
    all
}

fn of_logs(heard: &Brokers, may_describe: TopicFilter<'_>) -> Vec<Trouble> {
    let mut all = Vec::new();
    for (id, about) in heard.now.iter() {
        let mut unnamed = about.troubles.len();
        let visible = about.troubles.iter().filter(|it| may_describe(&it.topic));
        for log in visible.take(MAX_NAMED) {
            unnamed -= 1;
            let text = format!("{}-{}: {}", log.topic, log.partition, log.message);
            all.push(Trouble {
                topic: Some(log.topic.clone()),
                broker: Some(id.0),
                ..trouble(Severity::Bad, text, commands::describe_topic(&log.topic))
            });
        }
        if unnamed > 0 {
            let more = counted(unnamed as u64, "more partition");
            let text = format!("Broker {id} has storage problems in {more}.");
            all.push(Trouble {
                broker: Some(id.0),
                ..trouble(Severity::Bad, text, "millctl cluster health")
            });
        }
    }
    all.sort_by_key(|trouble| trouble.broker);
    all
}

fn of_topics(unhealthy: &[UnhealthyTopic], may_describe: TopicFilter<'_>) -> Vec<Trouble> {
    use millrace_wire::Trouble::{Leaderless, UnderMinInSync, UnderReplicated};
    let mut all = Vec::new();
    for (kind, severity, problem) in [
        (Leaderless, Severity::Bad, PartitionProblem::Leaderless),
        (
            UnderMinInSync,
            Severity::Bad,
            PartitionProblem::UnderMinInSync,
        ),
        (
            UnderReplicated,
            Severity::Warn,
            PartitionProblem::UnderReplicated,
        ),
    ] {
        let topics: Vec<_> = unhealthy.iter().filter(|it| it.trouble == kind).collect();
        if topics.len() > MAX_NAMED || topics.iter().any(|it| !may_describe(&it.name)) {
            let others = counted(topics.len() as u64 - 1, "other topic");
            let names = match may_describe(&topics[0].name) {
                true => format!("{} and {others}", topics[0].name),
                false => counted(topics.len() as u64, "topic"),
            };
            let count = topics.iter().map(|it| it.count).sum();
            let partitions = topics.iter().map(|it| it.partitions).sum();
            let text = sentences::ill(&names, problem, count, partitions);
            all.push(Trouble {
                page: Some("topics"),
                ..trouble(severity, text, "millctl cluster health")
            });
            continue;
        }
        for topic in topics {
            let text = sentences::ill(&topic.name, problem, topic.count, topic.partitions);
            all.push(Trouble {
                topic: Some(topic.name.to_string()),
                ..trouble(severity, text, commands::describe_topic(&topic.name))
            });
        }
    }
    all
}

async fn of_transactions(request: &Request<'_>, brokers: &[Broker]) -> Vec<Trouble> {
    let found = transactions::held_back(request).await;
    let is_partial = found.is_truncated || !found.unheard.is_empty();
    let mut all = Vec::from_iter(of_blocked(request, found.entries, is_partial).await);
    // An unavailable broker is reported already.
    let is_reported = |id| brokers.iter().any(|it| it.id == id && !it.answers);
    let mut failed = found.unheard.iter().filter(|it| !is_reported(it.broker.0));
    if let Some(first) = failed.next() {
        let text = format!(
            "The check for hanging transactions failed on {}. Broker {}: {}.",
            counted(1 + failed.count() as u64, "broker"),
            first.broker,
            first.why
        );
        all.push(about_transactions(Severity::Warn, text));
    }
    all
}

async fn of_blocked(
    request: &Request<'_>,
    mut blocked: Vec<HeldBackEntry>,
    is_partial: bool,
) -> Option<Trouble> {
    let bound = if is_partial { "at least " } else { "" };
    let age = |entry: &HeldBackEntry| clock::timestamp().0.saturating_sub(entry.since_ms);
    blocked.truncate(blocked.partition_point(|entry| age(entry) >= LONG_TRANSACTION_MS));
    let oldest = blocked.first()?;
    let ids = transactions::ids_of(request, vec![oldest.producer_id]).await;
    let name = match ids.get(&oldest.producer_id) {
        Some(id) => format!("Transaction {}", visible(id, ID_LEN)),
        None => format!("A transaction of producer {}", oldest.producer_id),
    };
    let text = format!(
        "{name} has been open in {} for {}. Consumers with read_committed cannot read {bound}{} in {bound}{}.",
        oldest.topic,
        sentences::time(age(oldest)),
        counted(blocked.iter().map(HeldBackEntry::lag).sum(), "record"),
        counted(blocked.len() as u64, "partition"),
    );
    let severity = match oldest.is_late {
        true => Severity::Bad,
        false => Severity::Warn,
    };
    Some(about_transactions(severity, text))
}

fn about_transactions(severity: Severity, text: String) -> Trouble {
    Trouble {
        page: Some("transactions"),
        ..trouble(severity, text, "millctl transactions hanging")
    }
}

fn trouble(severity: Severity, text: String, command: impl Into<String>) -> Trouble {
    Trouble {
        severity,
        text,
        topic: None,
        group: None,
        broker: None,
        command: Some(command.into()),
        page: None,
    }
}
