//! The problems on the overview page. Causes come before their effects, and an effect on many topics
//! is reported once.

use futures_lite::future::or;
use millrace_console::commands;
use millrace_console::health::{
    ClusterSnapshot, Coverage, Finding, Level, LongTransactions, Member, Subject,
};
use millrace_console::responses::{Broker, ClusterProblem, Severity};
use millrace_console::summaries::{self, PartitionProblem, pluralize};
use millrace_controller::ControllerStatus;
use millrace_model::sort;
use millrace_operations::observe::{ClusterSummary, TopicFilter, UnhealthyTopic};
use millrace_replication::cluster::{self, BrokerState, Operation};
use millrace_runtime::sleep;
use millrace_security::rules::Resource;
use millrace_shard::clock;
use millrace_wire::BrokerMode;

use super::{Request, transactions};
use crate::http::console::Brokers;

/// Maximum number of problems in a response. The most severe are kept.
const MAX_PROBLEMS: usize = 50;

/// Maximum topics, or logs of one broker, that are reported individually.
const MAX_LISTED: usize = 3;

/// Applies the health rules to what the caller may see.
pub(super) fn findings(
    request: &Request<'_>,
    status: &ControllerStatus,
    summary: &ClusterSummary,
    brokers: &Brokers,
) -> Vec<Finding> {
    let (shard, caller) = (request.shard, request.caller());
    let may_describe = |topic: &str| caller.can(Operation::Describe, Resource::topic(topic));
    let member = |it: &cluster::Broker| Member {
        id: it.id,
        mode: match it.state {
            BrokerState::Fenced => BrokerMode::Fenced,
            BrokerState::Active => BrokerMode::Active,
            BrokerState::ShuttingDown => BrokerMode::ShuttingDown,
        },
        replicas: summary.brokers.get(&it.id).map_or(0, |counts| counts.1),
    };
    let members = shard.metadata().cluster().brokers().map(member).collect();
    let reports = brokers
        .now
        .iter()
        .map(|(id, it)| (*id, Ok(it.report(&may_describe, MAX_LISTED))));
    let mut single_replicas = summary.single_replicas.clone();
    if let Some(single) = &mut single_replicas {
        single.examples.retain(|name| may_describe(name));
    }
    let snapshot = ClusterSnapshot {
        responder: shard.broker(),
        controller: status.quorum.leader,
        voters: status.quorum.membership.voters.iter().copied().collect(),
        members,
        reports: reports.collect(),
        single_replicas,
    };
    snapshot.findings()
}

/// Returns the findings that need no action.
pub(super) fn notes(findings: &[Finding]) -> Vec<String> {
    let notes = findings.iter().filter(|it| it.level == Level::Note);
    notes.map(sentence).take(MAX_PROBLEMS).collect()
}

/// Returns the cluster's problems, most severe first.
pub(super) async fn all(
    request: &Request<'_>,
    brokers: &[Broker],
    summary: &ClusterSummary,
    findings: &[Finding],
) -> Vec<ClusterProblem> {
    let caller = request.caller();
    let may_describe = |topic: &str| caller.can(Operation::Describe, Resource::topic(topic));
    let (risks, faults): (Vec<_>, Vec<_>) =
        findings.iter().partition(|it| it.level >= Level::Warning);
    let mut others: Vec<_> = faults.into_iter().filter_map(finding_to_problem).collect();
    others.extend(topic_problems(&summary.unhealthy, &may_describe));
    let timeout = async {
        sleep(transactions::TIMEOUT).await;
        let text = "The check for hanging transactions timed out.".to_owned();
        vec![transaction_problem(Severity::Warn, text)]
    };
    others.extend(or(transaction_problems(request, brokers), timeout).await);
    others.extend(risks.into_iter().filter_map(finding_to_problem));
    sort::by_key(&mut others, |problem| problem.severity);
    let severity = others
        .first()
        .map_or(Severity::Warn, |worst| worst.severity);
    let unreachable = brokers
        .iter()
        .filter(|broker| !broker.answers)
        .map(|broker| {
            let Broker { id, replicas, .. } = broker;
            let text = format!("Broker {id} is unavailable. Its {replicas} replicas are offline.");
            ClusterProblem {
                broker: Some(*id),
                ..cluster_problem(severity, text, "millctl cluster describe")
            }
        });
    unreachable.chain(others).take(MAX_PROBLEMS).collect()
}

/// Adds a link and a command to a finding. Notes and unavailable brokers are listed separately.
fn finding_to_problem(finding: &Finding) -> Option<ClusterProblem> {
    let severity = match finding.level {
        Level::Failure => Severity::Bad,
        Level::Degraded | Level::Warning => Severity::Warn,
        Level::Note => return None,
    };
    let with_command = |command: &str| cluster_problem(severity, sentence(finding), command);
    Some(match &finding.subject {
        Subject::Unavailable(_) => return None,
        Subject::Storage(_) => ClusterProblem {
            page: Some("disks"),
            ..with_command("millctl storage status")
        },
        Subject::Cluster => with_command("millctl cluster describe"),
        Subject::Broker(id) | Subject::OtherReplicas(id) => ClusterProblem {
            broker: Some(id.0),
            ..with_command("millctl cluster health")
        },
        Subject::Replica(id, topic) => ClusterProblem {
            topic: Some(topic.clone()),
            broker: Some(id.0),
            ..with_command(&commands::describe_topic(topic))
        },
        Subject::SetAside(id) => ClusterProblem {
            broker: Some(id.0),
            ..with_command("millctl log set-aside --help")
        },
        Subject::Transactions => transaction_problem(severity, sentence(finding)),
        Subject::SingleReplicas(command) => with_command(command),
    })
}

/// Capitalizes a finding unless it begins with the name of a partition or setting.
fn sentence(finding: &Finding) -> String {
    let mut text = format!("{}.", finding.text);
    if text
        .split(' ')
        .next()
        .is_some_and(|it| !it.contains(['-', '.']))
        && let Some(first) = text.get_mut(..1)
    {
        first.make_ascii_uppercase();
    }
    text
}

fn topic_problems(
    unhealthy: &[UnhealthyTopic],
    may_describe: TopicFilter<'_>,
) -> Vec<ClusterProblem> {
    use millrace_wire::Trouble::{Leaderless, UnderMinInSync, UnderReplicated};
    let mut problems = Vec::new();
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
        let topics: Vec<_> = unhealthy.iter().filter(|it| it.problem == kind).collect();
        if topics.len() > MAX_LISTED || topics.iter().any(|it| !may_describe(&it.name)) {
            let others = pluralize(topics.len() as u64 - 1, "other topic");
            let names = match may_describe(&topics[0].name) {
                true => format!("{} and {others}", topics[0].name),
                false => pluralize(topics.len() as u64, "topic"),
            };
            let count = topics.iter().map(|it| it.count).sum();
            let partitions = topics.iter().map(|it| it.partitions).sum();
            let text = summaries::partition_problem(&names, problem, count, partitions);
            problems.push(ClusterProblem {
                page: Some("topics"),
                ..cluster_problem(severity, text, "millctl cluster health")
            });
            continue;
        }
        for topic in topics {
            let text =
                summaries::partition_problem(&topic.name, problem, topic.count, topic.partitions);
            problems.push(ClusterProblem {
                topic: Some(topic.name.to_string()),
                ..cluster_problem(severity, text, commands::describe_topic(&topic.name))
            });
        }
    }
    problems
}

async fn transaction_problems(request: &Request<'_>, brokers: &[Broker]) -> Vec<ClusterProblem> {
    let report = transactions::blocked_partitions(request).await;
    let coverage = match report.is_truncated || !report.failed_brokers.is_empty() {
        true => Coverage::Partial,
        false => Coverage::Complete,
    };
    let mut problems = Vec::new();
    if let Some(long_running) = LongTransactions::select(report.entries, clock::timestamp().0) {
        let producer = long_running.oldest().producer_id;
        let ids = transactions::ids_of(request, vec![producer]).await;
        problems.extend(finding_to_problem(
            &long_running.finding(ids.get(&producer).map(|it| &**it), coverage),
        ));
    }
    // An unavailable broker is reported already.
    let is_reported = |id| brokers.iter().any(|it| it.id == id && !it.answers);
    let mut failed = report
        .failed_brokers
        .iter()
        .filter(|it| !is_reported(it.broker.0));
    if let Some(first) = failed.next() {
        let text = format!(
            "The check for hanging transactions failed on {}. Broker {}: {}.",
            pluralize(1 + failed.count() as u64, "broker"),
            first.broker,
            first.reason
        );
        problems.push(transaction_problem(Severity::Warn, text));
    }
    problems
}

fn transaction_problem(severity: Severity, text: String) -> ClusterProblem {
    ClusterProblem {
        page: Some("transactions"),
        ..cluster_problem(severity, text, "millctl transactions hanging")
    }
}

fn cluster_problem(severity: Severity, text: String, command: impl Into<String>) -> ClusterProblem {
    ClusterProblem {
        severity,
        text,
        topic: None,
        group: None,
        broker: None,
        command: Some(command.into()),
        page: None,
    }
}
