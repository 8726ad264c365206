//! The native client of a sweep, on a standalone broker.

use std::ops::Range;

use millrace_model::Offset;
use millrace_wire::OffsetSpec;

use super::cluster::Cluster;
use crate::brokers::context::TOPIC;
use crate::brokers::native::{ShardedTopic, StreamPer};

/// What the client does with each offset.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Traffic {
    Write,
    WriteAndRead,
    Read,
}

impl Cluster {
    /// Opens all partitions, and handles one offset of each in each round.
    pub(super) fn run_native(&self, per: StreamPer, traffic: Traffic, offsets: Range<usize>) {
        let (client, shape) = (self.client.clone(), self.shape);
        self.finish(&[self.spawn(async move {
            let topic = ShardedTopic::find(&client, TOPIC, per).await;
            let (mut producer, mut consumer) = (None, None);
            if traffic != Traffic::Read {
                producer = Some(topic.producer().await);
            }
            if traffic != Traffic::Write {
                let from = OffsetSpec::At(Offset(offsets.start as u64));
                consumer = Some(topic.consumer(from).await);
            }
            for offset in offsets {
                if let Some(it) = &mut producer {
                    it.write_round(shape.partitions, shape.record_len).await;
                }
                if let Some(it) = &mut consumer {
                    it.read_round(shape.partitions, offset as u64).await;
                }
            }
        })]);
    }
}
