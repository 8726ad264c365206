//! The same client inside a glommio executor, against a broker on tokio.
#![cfg(feature = "glommio")]

use std::sync::Arc;

use crate::fake;

use fake::{FakeBroker, TOPIC};
use glommio::{LocalExecutorBuilder, Placement};
use millrace_client::{
    Client, ConnectOptions, ConsumerOptions, GroupOptions, ProducerOptions, ProducerRecord,
    RuntimeKind,
};

#[test]
fn records_round_trip() {
    let broker = run_on_glommio(|_, options| round_trip(options));
    assert_eq!(broker.values(0).len() + broker.values(1).len(), 500);
    let committed = broker.state().group.committed.clone();
    assert_eq!(committed.values().sum::<u64>(), 500);
}

#[test]
fn idle_clients_notice_added_partitions() {
    run_on_glommio(|broker, options| async move {
        crate::added_partitions::check_idle_clients(&broker, options).await;
    });
}

/// Runs a test against a broker with two partitions, and returns the broker.
fn run_on_glommio<F: Future<Output = ()> + 'static>(
    test: impl FnOnce(Arc<FakeBroker>, ConnectOptions) -> F + Send + 'static,
) -> Arc<FakeBroker> {
    let tokio = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
        .unwrap();
    let broker = tokio.block_on(async { Arc::new(FakeBroker::start(2)) });
    let shared = Arc::clone(&broker);
    let options = ConnectOptions {
        runtime: RuntimeKind::Glommio,
        ..broker.options()
    };
    let executor = LocalExecutorBuilder::new(Placement::Unbound)
        .preempt_timer(millrace_net::PREEMPTION_TIMER)
        .spawn(move || test(shared, options))
        .unwrap();
    executor.join().unwrap();
    broker
}

async fn round_trip(options: ConnectOptions) {
    let client = Client::connect(options).await.unwrap();
    let producer = client.producer(ProducerOptions::new(TOPIC)).await.unwrap();
    let mut deliveries = Vec::new();
    for index in 0..500_u32 {
        let key = index.to_le_bytes().to_vec();
        let record = ProducerRecord::new(vec![1; 100]).with_key(key);
        deliveries.push(producer.send(record).await.unwrap());
    }
    for delivery in deliveries {
        delivery.await.unwrap();
    }
    producer.close().await;
    let mut consumer = client.consumer(ConsumerOptions::new(TOPIC)).await.unwrap();
    let mut count = 0;
    while consumer.next_before_end().await.unwrap().is_some() {
        count += 1;
    }
    assert_eq!(count, 500);
    let options = GroupOptions::new("billing").topic(TOPIC);
    let mut member = client.group_consumer(options).await.unwrap();
    let mut count = 0;
    while member.next_before_end().await.unwrap().is_some() {
        count += 1;
    }
    assert_eq!(count, 500);
    member.close().await.unwrap();
}
