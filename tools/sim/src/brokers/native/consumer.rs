//! A native-protocol consumer that reads one partition from its start, over a stream on which the
//! leader pushes frames.

use std::cell::Cell;
use std::rc::Rc;

use bytes::Bytes;
use millrace_model::{Decompressor, ErrorCode, Frame, LogId, MAX_FRAME_LEN, Offset};
use millrace_wire::{ConsumeOpen, ConsumeOpened, FrameReader, OffsetSpec, StreamKind};

use super::{Leader, NativeLink, OpenStream, READ_LEN};
use crate::brokers::client::pause;
use crate::brokers::consumer::Position;
use crate::brokers::context::ClientContext;
use crate::brokers::ledger::RecordId;
use crate::trace::{Violation, ensure};

/// The decompression limit in bytes.
const MAX_DECOMPRESSED_LEN: usize = 16 << 20;

/// A native consumer that reports its records to the ledger.
pub(in crate::brokers) struct NativeConsumer {
    pub(in crate::brokers) context: ClientContext,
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
                Some(Leader { link, log, epoch }) if epoch >= newest => {
                    newest = epoch;
                    self.consume(link, log).await;
                    pause().await;
                }
                _ => pause().await,
            }
        }
    }

    /// Reads from one leader until the stream ends.
    async fn consume(&self, link: NativeLink, log: LogId) -> Option<()> {
        let next = self.position.get().next;
        let from = OffsetSpec::At(Offset(next));
        let opened = match self.open(&link, log, from).await? {
            // Either the next records were deleted, or the log ends before them, which is a
            // violation.
            Err(ErrorCode::OffsetOutOfRange) => {
                let opened = self.open(&link, log, OffsetSpec::Earliest).await?.ok()?;
                let ConsumeOpened {
                    start,
                    high_watermark,
                    ..
                } = opened.response;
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
        let OpenStream {
            recv,
            rest,
            response,
            send: _send,
        } = opened;
        self.context
            .ledger
            .check_log_start(self.partition, response.log_start.0);
        self.position.set(Position {
            next: next.max(response.start.0),
            high_watermark: response.high_watermark.0,
        });
        let mut reader = FrameReader::new(log.checksum_seed(), MAX_FRAME_LEN, rest);
        loop {
            let header = reader.next_header().expect("the broker sends valid frames");
            if header.is_some()
                && let Some(frame) = reader.take_frame()
            {
                let result = self.process_frame(log, &frame.concat());
                self.context.note(result);
                continue;
            }
            let chunk: Option<Bytes> = recv.read(READ_LEN).await.ok()?;
            reader.push(chunk?);
        }
    }

    async fn open(
        &self,
        link: &NativeLink,
        log: LogId,
        from: OffsetSpec,
    ) -> Option<Result<OpenStream<ConsumeOpened>, ErrorCode>> {
        let open = ConsumeOpen { log, from };
        link.open(StreamKind::Consume, &open).await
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
