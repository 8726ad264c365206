//! A native-protocol consumer that reads one partition from its start, over a stream or channel on
//! which the leader pushes frames.

use std::cell::Cell;
use std::rc::Rc;

use millrace_model::{Decompressor, ErrorCode, Frame, LogId, Offset};
use millrace_runtime::random;
use millrace_wire::{ConsumeOpen, ConsumeOpened, OffsetSpec};

use super::Leader;
use super::carrier::{Carriers, random_window};
use crate::brokers::client::pause;
use crate::brokers::consumer::Position;
use crate::brokers::context::ClientContext;
use crate::brokers::ledger::RecordId;
use crate::trace::{Violation, ensure};

/// The decompression limit in bytes.
const MAX_DECOMPRESSED_LEN: usize = 16 << 20;

/// The consumer opens its partition again after this many frames on average.
const FRAMES_PER_OPENING: u64 = 64;

/// A native consumer that reports its records to the ledger.
pub(in crate::brokers) struct NativeConsumer {
    pub(in crate::brokers) context: ClientContext,
    pub(in crate::brokers) carriers: Carriers,
    pub(in crate::brokers) partition: i32,
    /// The consumer's progress. It learns the high watermark when a stream opens and from the
    /// frames that arrive.
    pub(in crate::brokers) position: Rc<Cell<Position>>,
}

impl NativeConsumer {
    /// Reads forever.
    pub(in crate::brokers) async fn run(self) {
        let mut newest = 0;
        loop {
            let client = &self.context.client;
            match client
                .native_leader(self.context.topic, self.partition)
                .await
            {
                Some(leader) if leader.epoch >= newest => {
                    newest = leader.epoch;
                    self.consume(leader).await;
                    pause().await;
                }
                _ => pause().await,
            }
        }
    }

    /// Reads from one leader for a while.
    async fn consume(&self, leader: Leader) -> Option<()> {
        let (carrier, log) = (self.carriers.for_consumer(&leader).await?, leader.log);
        let open = |from| carrier.consume(ConsumeOpen { log, from }, random_window());
        let next = self.position.get().next;
        let mut source = match open(OffsetSpec::At(Offset(next))).await? {
            // Either the next records were deleted, or the log ends before them, which is a
            // violation.
            Err(ErrorCode::OffsetOutOfRange) => {
                let opened = open(OffsetSpec::Earliest).await?.ok()?;
                let ConsumeOpened {
                    start,
                    high_watermark,
                    ..
                } = opened.opened;
                if start.0 <= next {
                    self.context.note(Err(Violation(format!(
                        "a native consumer of partition {} cannot continue at {next} in \
                         {start}..{high_watermark}",
                        self.partition
                    ))));
                    return None;
                }
                opened
            }
            opened => opened.ok()?,
        };
        let response = source.opened;
        self.context
            .ledger
            .check_log_start(self.partition, response.log_start.0);
        self.position.set(Position {
            next: next.max(response.start.0),
            high_watermark: response.high_watermark.0,
        });
        while let Some(frame) = source.frame().await {
            self.context.note(self.process_frame(log, &frame));
            if random().is_multiple_of(FRAMES_PER_OPENING) {
                break;
            }
        }
        source.close().await.map(drop)
    }

    fn process_frame(&self, log: LogId, frame: &[u8]) -> Result<(), Violation> {
        let frame = Frame::check_stored(frame, log.checksum_seed());
        let frame = frame.expect("the broker sends valid frames");
        let mut position = self.position.get();
        let (batch, end) = (frame.batch(), frame.next_offset().0);
        let base = batch.header().base_offset.0;
        ensure!(
            base <= position.next && position.next < end,
            "partition {}: a native consumer received {base}..{end} after {}",
            self.partition,
            position.next
        );
        if !batch.header().attributes.is_control() {
            let mut scratch = Decompressor::new();
            let records = batch
                .records(&mut scratch, MAX_DECOMPRESSED_LEN)
                .expect("the batch can be decompressed");
            for record in records {
                let record = record.expect("the broker returns valid records");
                let id = record.value.and_then(RecordId::parse);
                let id = id.expect("the record was sent by a simulated producer");
                let ledger = &self.context.ledger;
                ledger.record_read(self.partition, record.offset.0, id);
            }
        }
        position.next = end;
        // The leader pushes only committed records.
        position.high_watermark = end.max(position.high_watermark);
        self.position.set(position);
        Ok(())
    }
}
