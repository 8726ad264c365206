//! Reads committed records from any offset of any replica, and checks that all replicas return the
//! same data.

use std::net::SocketAddr;
use std::time::Duration;

use millrace_runtime::{random, sleep};

use super::client::{Link, pause};
use super::fetched::{FETCH, FetchParams, Fetched, IsolationLevel, partition_of};
use super::setting::ClientContext;
use crate::trace::Violation;

/// Reads from random replicas at random offsets, forever.
pub(super) async fn sample(setting: ClientContext, partitions: i32) {
    loop {
        let partition = i32::try_from(random() % 1_000).unwrap_or(0) % partitions;
        let broker = setting.client.brokers[usize::try_from(random() % 3).unwrap_or(0)];
        let end = setting.transactions.end(partition);
        if end > 0 {
            let mut from = random() % end;
            if let Some(mut link) = Link::connect(broker, &setting.client.name).await {
                for _ in 0..4 {
                    match fetch_once(&setting, &mut link, partition, from, Duration::ZERO).await {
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
pub(super) async fn compare(setting: ClientContext, partitions: i32) {
    for partition in 0..partitions {
        for broker in setting.client.brokers.clone() {
            read_all(&setting, broker, partition).await;
        }
    }
}

/// Reads all undeleted records from every replica and checks them against the ledger.
pub(super) async fn read_retained(setting: ClientContext) {
    for partition in 0..setting.partitions {
        for broker in replicas_of(&setting, partition).await {
            read_replica(&setting, broker, partition).await;
        }
    }
}

async fn replicas_of(setting: &ClientContext, partition: i32) -> Vec<SocketAddr> {
    loop {
        let metadata = setting.client.metadata(setting.topic).await;
        let topics = metadata.into_iter().flat_map(|it| it.topics);
        let mut partitions = topics.flat_map(|topic| topic.partitions);
        if let Some(entry) = partitions.find(|it| it.partition_index == partition) {
            let at = |id: &i32| usize::try_from(*id).expect("brokers have numbers") - 1;
            let replicas = entry.replica_nodes.iter();
            return replicas.map(|id| setting.client.brokers[at(id)]).collect();
        }
        pause().await;
    }
}

async fn read_replica(setting: &ClientContext, broker: SocketAddr, partition: i32) {
    let ledger = &setting.ledger;
    let (mut from, end) = (
        ledger.retained_from(partition),
        ledger.acknowledged_end(partition),
    );
    while from < end {
        let query = FetchParams {
            topic: setting.topic,
            partition,
            from,
            view: IsolationLevel::All,
            leader_epoch: -1,
            max_bytes: 1 << 20,
            wait: setting.final_fetch_wait,
        };
        let pending = async {
            let mut link = Link::connect(broker, &setting.client.name).await?;
            let data = partition_of(link.call(FETCH, query.request()).await?)?;
            (data.error_code == 0).then_some(data)
        };
        let Some(data) = pending.await else {
            // The cluster may have rebalanced in the meantime.
            if !replicas_of(setting, partition).await.contains(&broker) {
                return;
            }
            pause().await;
            continue;
        };
        match Fetched::take(data, from, IsolationLevel::All) {
            Ok(fetched) => {
                for record in &fetched.records {
                    ledger.read(partition, record.offset, record.sent);
                }
                if fetched.next == from {
                    pause().await;
                }
                from = fetched.next;
            }
            Err(Violation(reason)) => {
                let reason = format!("partition {partition} at {broker}: {reason}");
                return setting.note(Err(Violation(reason)));
            }
        }
    }
}

async fn read_all(setting: &ClientContext, broker: SocketAddr, partition: i32) {
    let (mut from, mut link) = (0, None);
    while from < setting.transactions.end(partition) {
        if link.is_none() {
            link = Link::connect(broker, &setting.client.name).await;
        }
        let next = match &mut link {
            Some(link) => {
                fetch_once(setting, link, partition, from, setting.final_fetch_wait).await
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
    setting: &ClientContext,
    link: &mut Link,
    partition: i32,
    from: u64,
    wait: Duration,
) -> Option<u64> {
    let query = FetchParams {
        topic: setting.topic,
        partition,
        from,
        view: IsolationLevel::Committed,
        leader_epoch: -1,
        max_bytes: i32::try_from(500 + random() % 50_000).unwrap_or(500),
        wait,
    };
    let data = partition_of(link.call(FETCH, query.request()).await?)?;
    if data.error_code != 0 {
        return None;
    }
    let compared = Fetched::take(data, from, IsolationLevel::Committed).and_then(|fetched| {
        let transactions = &setting.transactions;
        transactions.compare(partition, from, &fetched)?;
        Ok(fetched.next)
    });
    match compared {
        Ok(next) => Some(next),
        Err(Violation(reason)) => {
            let reason = format!("{reason} (at {})", link.to());
            setting.note(Err(Violation(reason)));
            None
        }
    }
}
