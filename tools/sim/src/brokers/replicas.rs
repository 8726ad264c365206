//! Reads committed records from any offset of any replica, and checks that all replicas return the
//! same data.

use std::net::SocketAddr;
use std::time::Duration;

use millrace_runtime::{random, sleep};

use super::client::{Link, pause};
use super::context::ClientContext;
use super::fetched::{FETCH, FetchParams, Fetched, IsolationLevel, partition_of};
use crate::trace::Violation;

/// Reads from random replicas at random offsets, forever.
pub(super) async fn sample(context: ClientContext, partitions: i32) {
    loop {
        let partition = i32::try_from(random() % 1_000).unwrap_or(0) % partitions;
        let broker = context.client.brokers[usize::try_from(random() % 3).unwrap_or(0)];
        let end = context.transactions.end(partition);
        if end > 0 {
            let mut from = random() % end;
            if let Some(mut link) = Link::connect(broker, &context.client.name).await {
                for _ in 0..4 {
                    match fetch_once(&context, &mut link, partition, from, Duration::ZERO).await {
                        Some(next) if next > from => from = next,
                        _ => break,
                    }
                }
            }
        }
        sleep(Duration::from_millis(random() % 100)).await;
    }
}

/// Reads everything from every replica.
pub(super) async fn compare(context: ClientContext, partitions: i32) {
    for partition in 0..partitions {
        for broker in context.client.brokers.clone() {
            read_all(&context, broker, partition).await;
        }
    }
}

/// Reads all undeleted records from every replica and checks them against the ledger.
pub(super) async fn read_retained(context: ClientContext) {
    for partition in 0..context.partitions {
        for broker in replicas_of(&context, partition).await {
            read_replica(&context, broker, partition).await;
        }
    }
}

async fn replicas_of(context: &ClientContext, partition: i32) -> Vec<SocketAddr> {
    loop {
        let metadata = context.client.metadata(context.topic).await;
        let topics = metadata.into_iter().flat_map(|it| it.topics);
        let mut partitions = topics.flat_map(|topic| topic.partitions);
        if let Some(entry) = partitions.find(|it| it.partition_index == partition) {
            let at = |id: &i32| usize::try_from(*id).expect("brokers have numbers") - 1;
            let replicas = entry.replica_nodes.iter();
            return replicas.map(|id| context.client.brokers[at(id)]).collect();
        }
        pause().await;
    }
}

async fn read_replica(context: &ClientContext, broker: SocketAddr, partition: i32) {
    let ledger = &context.ledger;
    let (mut from, end) = (
        ledger.retained_from(partition),
        ledger.acknowledged_end(partition),
    );
    while from < end {
        let query = FetchParams {
            topic: context.topic,
            partition,
            from,
            isolation_level: IsolationLevel::Uncommitted,
            leader_epoch: -1,
            max_bytes: 1 << 20,
            wait: context.final_fetch_wait,
        };
        let pending = async {
            let mut link = Link::connect(broker, &context.client.name).await?;
            let data = partition_of(link.call(FETCH, query.request()).await?)?;
            let code = millrace_model::ErrorCode::from_i16(data.error_code);
            context.record_fetch_error(partition, from, code);
            (data.error_code == 0).then_some(data)
        };
        let Some(data) = pending.await else {
            // The cluster may have rebalanced in the meantime.
            if !replicas_of(context, partition).await.contains(&broker) {
                return;
            }
            pause().await;
            continue;
        };
        let is_lost = |offset| ledger.is_reported_lost(partition, offset);
        match Fetched::parse_with_losses(data, from, IsolationLevel::Uncommitted, is_lost) {
            Ok(fetched) => {
                for record in &fetched.records {
                    ledger.record_read(partition, record.offset, record.id);
                }
                if fetched.next == from {
                    pause().await;
                }
                from = fetched.next;
            }
            Err(Violation(reason)) => {
                let reason = format!("partition {partition} at {broker}: {reason}");
                return context.note(Err(Violation(reason)));
            }
        }
    }
}

async fn read_all(context: &ClientContext, broker: SocketAddr, partition: i32) {
    let (mut from, mut link) = (0, None);
    while from < context.transactions.end(partition) {
        if link.is_none() {
            link = Link::connect(broker, &context.client.name).await;
        }
        let next = match &mut link {
            Some(link) => {
                fetch_once(context, link, partition, from, context.final_fetch_wait).await
            }
            None => None,
        };
        match next {
            Some(next) if next > from => from = next,
            _ => pause().await,
        }
    }
}

/// Fetches once and returns the next offset.
async fn fetch_once(
    context: &ClientContext,
    link: &mut Link,
    partition: i32,
    from: u64,
    wait: Duration,
) -> Option<u64> {
    let query = FetchParams {
        topic: context.topic,
        partition,
        from,
        isolation_level: IsolationLevel::Committed,
        leader_epoch: -1,
        max_bytes: i32::try_from(500 + random() % 50_000).unwrap_or(500),
        wait,
    };
    let data = partition_of(link.call(FETCH, query.request()).await?)?;
    if data.error_code != 0 {
        return None;
    }
    let compared = Fetched::parse(data, from, IsolationLevel::Committed).and_then(|fetched| {
        let transactions = &context.transactions;
        transactions.compare(partition, from, &fetched)?;
        Ok(fetched.next)
    });
    match compared {
        Ok(next) => Some(next),
        Err(Violation(reason)) => {
            let reason = format!("{reason} (at {})", link.address());
            context.note(Err(Violation(reason)));
            None
        }
    }
}
