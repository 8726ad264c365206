//! Tests asynchronous rebalance callbacks: cancellation, errors, panics and lost partitions.

use millrace_client::{Assignment, AsyncRebalanceListener, CallbackResult, Revocation};
use tokio::sync::Semaphore;

use super::*;

/// What `revoked` does once it has a permit.
#[derive(Clone, Copy)]
enum Action {
    Nothing,
    Commit(Offset),
    Fail,
    Panic,
}

#[derive(Clone)]
struct Listener {
    events: RebalanceEvents,
    permits: Arc<Semaphore>,
    action: Action,
}

impl AsyncRebalanceListener for Listener {
    async fn assigned(&mut self, assignment: &mut Assignment) -> CallbackResult {
        tokio::task::yield_now().await;
        for partition in assignment.partitions().to_vec() {
            assignment.seek(partition, OffsetSpec::At(Offset(7)));
        }
        self.events.record("assigned", assignment.partitions());
        Ok(())
    }

    async fn revoked(&mut self, revocation: &mut Revocation) -> CallbackResult {
        self.events.record("revoking", &[]);
        self.permits.acquire().await?.forget();
        match self.action {
            Action::Nothing => {}
            Action::Commit(offset) => {
                let partitions = revocation.partitions().iter();
                let offsets: Vec<_> = partitions.map(|it| (it.clone(), offset)).collect();
                revocation.commit_offsets(&offsets).await?;
            }
            Action::Fail => return Err("the flush failed".into()),
            Action::Panic => panic!("a planted panic"),
        }
        self.events.record("revoked", &[]);
        Ok(())
    }

    async fn lost(&mut self, _: &[GroupPartition]) -> CallbackResult {
        self.events.record("lost", &[]);
        Ok(())
    }
}

impl Listener {
    fn count(&self, event: &str) -> usize {
        let lines = self.events.lines();
        lines.iter().filter(|line| line.trim() == event).count()
    }
}

/// Returns a member that has read the last three of ten records in both partitions.
async fn reader(broker: &FakeBroker, action: Action) -> (GroupConsumer, Listener) {
    fill(broker, 2, 10).await;
    let listener = Listener {
        events: RebalanceEvents::default(),
        permits: Arc::new(Semaphore::new(0)),
        action,
    };
    let mut consumer = member(broker, options()).await;
    consumer.set_listener(listener.clone()).unwrap();
    for _ in 0..6 {
        assert!(next(&mut consumer).await.record.offset >= Offset(7));
    }
    (consumer, listener)
}

/// Adds a second member, and cancels calls of the first until its callback waits for a permit.
async fn begin_revocation(
    broker: &FakeBroker,
    first: &mut GroupConsumer,
    listener: &Listener,
) -> GroupConsumer {
    let second = member(broker, options()).await;
    run_until(first, |_| listener.count("revoking") == 1).await;
    second
}

fn committed(broker: &FakeBroker) -> Vec<u64> {
    broker.state().group.committed.values().copied().collect()
}

async fn wait_for(condition: impl Fn() -> bool) {
    let poll = async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, poll).await.unwrap();
}

#[tokio::test]
async fn a_callback_outlives_a_cancelled_call_and_its_commit_stands() {
    let broker = FakeBroker::start(2);
    let (mut first, listener) = reader(&broker, Action::Commit(Offset(8))).await;
    let mut second = begin_revocation(&broker, &mut first, &listener).await;
    for member in [&mut first, &mut second] {
        let mut calls = 0..5;
        run_until(member, |_| calls.next().is_none()).await;
    }
    assert!(committed(&broker).is_empty() && partition_ids(&second).is_empty());
    listener.permits.add_permits(1);
    wait_for(|| listener.count("revoked") == 1).await;
    let handed_over = async {
        tokio::select! {
            record = next(&mut second) => record,
            record = first.next() => panic!("{record:?}"),
        }
    };
    assert_eq!(handed_over.await.record.offset, Offset(8));
    assert_eq!(
        (listener.count("revoking"), committed(&broker)),
        (1, vec![8])
    );
}

#[tokio::test]
async fn close_calls_the_listener_before_the_automatic_commit() {
    let broker = FakeBroker::start(2);
    let (consumer, listener) = reader(&broker, Action::Nothing).await;
    let closing = tokio::spawn(consumer.close());
    wait_for(|| listener.count("revoking") == 1).await;
    assert!(committed(&broker).is_empty());
    listener.permits.add_permits(1);
    closing.await.unwrap().unwrap();
    assert_eq!(committed(&broker), [10, 10]);
}

#[tokio::test]
async fn a_failed_callback_is_reported_and_prevents_the_commit() {
    let broker = FakeBroker::start(2);
    let (mut first, listener) = reader(&broker, Action::Fail).await;
    let mut second = begin_revocation(&broker, &mut first, &listener).await;
    listener.permits.add_permits(2);
    let error = first.next().await.unwrap_err();
    assert!(error.to_string().contains("the flush failed"), "{error}");
    tokio::select! {
        record = next(&mut second) => assert_eq!(record.record.offset, Offset(0)),
        record = first.next() => panic!("{record:?}"),
    }
    assert_eq!(first.close().await, Err(error));
    assert!(committed(&broker).is_empty());
}

#[tokio::test]
async fn a_panic_in_a_callback_ends_the_membership() {
    let broker = FakeBroker::start(2);
    let (mut first, listener) = reader(&broker, Action::Panic).await;
    let _second = begin_revocation(&broker, &mut first, &listener).await;
    listener.permits.add_permits(1);
    let error = first.next().await.unwrap_err();
    assert!(matches!(error, ClientError::Callback { .. }), "{error}");
    assert_eq!(first.next().await, Err(ClientError::Closed));
    first.close().await.unwrap();
    wait_for(|| broker.state().group.members.len() == 1).await;
    assert!(committed(&broker).is_empty());
}

#[tokio::test]
async fn a_slow_callback_cannot_commit_partitions_that_were_lost() {
    let broker = FakeBroker::start(2);
    let (mut first, listener) = reader(&broker, Action::Commit(Offset(8))).await;
    let _second = begin_revocation(&broker, &mut first, &listener).await;
    broker.state().group.fence(first.member());
    wait_for(|| broker.state().group.members.contains_key(first.member())).await;
    listener.permits.add_permits(1);
    let error = first.next().await.unwrap_err();
    assert!(error.to_string().contains("reassigned before"), "{error}");
    assert_eq!(listener.count("lost"), 1);
    assert!(committed(&broker).is_empty());
}

#[tokio::test]
async fn dropping_the_consumer_cancels_the_callback() {
    let broker = FakeBroker::start(2);
    let (mut first, listener) = reader(&broker, Action::Nothing).await;
    let _second = begin_revocation(&broker, &mut first, &listener).await;
    drop(first);
    wait_for(|| Arc::strong_count(&listener.permits) == 1).await;
    assert_eq!(listener.count("revoked"), 0);
}
