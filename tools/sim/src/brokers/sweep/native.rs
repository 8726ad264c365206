//! The native client of a sweep, on a standalone broker.

use std::ops::Range;

use millrace_model::Offset;
use millrace_wire::OffsetSpec;

use super::cluster::Cluster;
use crate::brokers::context::TOPIC;
use crate::brokers::native::{ShardedTopic, StreamPer};

/// The bytes that the client has in flight. A larger burst would not fit into the tails of the small
/// brokers, and a waiting consumer would be served from the disk.
const MAX_IN_FLIGHT_LEN: usize = 4_000_000;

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
            let in_flight = MAX_IN_FLIGHT_LEN.div_ceil(shape.record_len);
            for offset in offsets {
                for first in (0..shape.partitions).step_by(in_flight) {
                    let partitions = first..shape.partitions.min(first + in_flight);
                    if let Some(it) = &mut producer {
                        it.write_round(partitions.clone(), shape.record_len).await;
                    }
                    if let Some(it) = &mut consumer {
                        it.read_round(partitions, offset as u64).await;
                    }
                }
            }
        })]);
    }
}
