//! `/balance`: the moves that this broker plans, for `millctl cluster balance`.

use std::rc::Rc;

use millrace_latency::balance::{
    BalanceDocument, BrokerEntry, DirectoryMoveEntry, MoveEntry, PlanDocument,
};
use millrace_replication::cluster::balancer::{Move, Plan};
use millrace_services::directories::{self, DirectoryPlan};
use millrace_shard::shard::Shard;

use super::{Page, PageError, TopicFilter, json};

/// Maximum moves, and maximum pinned topics, in the document.
const MAX_ENTRIES: usize = 1_000;

pub(super) async fn respond(
    shard: &Rc<Shard>,
    may_describe: TopicFilter<'_>,
) -> Result<Page, PageError> {
    let mut document = BalanceDocument::default();
    let plan = match shard.peers() {
        Some(_) => shard.controller().balance_plan().await?,
        None => Some(Plan::default().into()),
    };
    if let Some(plan) = plan {
        document.plan = Some(describe(shard, &plan, may_describe).await);
    }
    if let DirectoryPlan::Next(next) = directories::plan(shard).await {
        let topic = shard.metadata().name(next.log.topic).to_string();
        document.directory_move = may_describe(&topic).then(|| DirectoryMoveEntry {
            broker: shard.broker().0,
            topic,
            partition: next.log.partition.0,
            to: shard.directories().all()[usize::from(next.target)]
                .state()
                .path()
                .display()
                .to_string(),
            bytes: next.bytes,
        });
    }
    Ok(json(&document))
}

async fn describe(shard: &Shard, plan: &Plan, may_describe: TopicFilter<'_>) -> PlanDocument {
    let cluster = shard.metadata().cluster().clone();
    let name = |id| {
        cluster
            .topic(id)
            .map(|it| it.name.to_string())
            .filter(|it| may_describe(it))
    };
    let entry = |it: &Move| {
        Some(MoveEntry {
            topic: name(it.log.topic)?,
            partition: it.log.partition.0,
            from: it.from.iter().map(|it| it.0).collect(),
            to: it.to.iter().map(|it| it.0).collect(),
            bytes: it.bytes,
            reason: it.reason.name().to_owned(),
        })
    };
    let brokers = plan.brokers.iter().map(|it| BrokerEntry {
        id: it.broker.0,
        replicas: it.replicas,
        leaders: it.leaders,
        disk_percent: it.disk_usage.map(|it| (it * 100.0).round() as u8),
        client_bytes_per_second: it.client_rate as u64,
        write_bytes_per_second: it.write_rate as u64,
    });
    let mut pinned_topics = shard
        .pace()
        .filter_map(cluster.pins().take(MAX_ENTRIES), name)
        .await;
    pinned_topics.sort();
    PlanDocument {
        brokers: brokers.collect(),
        moves: shard
            .pace()
            .filter_map(plan.moves.iter().take(MAX_ENTRIES), entry)
            .await,
        total_moves: plan.moves.len(),
        total_bytes: plan
            .moves
            .iter()
            .map(|it| it.bytes)
            .fold(0, u64::saturating_add),
        in_progress: cluster.active_reassignments(),
        pinned_topics,
        notes: plan.blockers.iter().map(ToString::to_string).collect(),
    }
}
