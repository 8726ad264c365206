//! Seeded histories of passes on a faulty bucket, with transactions, expiry and failovers.

use std::collections::BTreeMap;

use bytes::BytesMut;
use fastrand::Rng;
use millrace_model::{
    BatchBuilder, BatchSpec, Compression, CoordinatorEpoch, Decompressor, Frame, LeaderEpoch,
    LogId, Offset, PartitionId, ProduceLimits, ProducedFrame, ProducerEpoch, ProducerId,
    ProducerStamp, Sequence, Timestamp, TimestampType, TopicId, TopicSettings, TransactionMarker,
    TransactionResult, Transactions,
};
use millrace_runtime::{Kind, StartOptions};
use millrace_storage::TombstoneRules;
use millrace_tier::memory::{Faults, MemoryBucket};
use millrace_tier::{
    AbortedRange, Claim, Head, ObjectBuilder, Owner, Priority, Seek, TierError, Writer, find,
    load_object,
};

use super::pass::{Pass, PassLimits};
use super::plan;

const LOG: LogId = LogId {
    topic: TopicId([1; 16]),
    partition: PartitionId(0),
};
const PRODUCER: ProducerId = ProducerId(1);
const APPENDED: Timestamp = Timestamp(1_000);
const DELETE_RETENTION_MS: u64 = 20;

/// The smallest key table holds half of the keys.
const KEYS: u8 = 24;

#[derive(Clone, Copy)]
struct Write {
    offset: Offset,
    key: u8,
    is_tombstone: bool,
}

/// A log that is never compacted.
#[derive(Default)]
struct Source {
    frames: BTreeMap<Offset, Vec<u8>>,
    aborted: Vec<AbortedRange>,
    committed: Vec<Write>,
    end: Offset,
}

impl Source {
    /// Appends a few batches, possibly as a transaction.
    fn grow(&mut self, rng: &mut Rng) {
        let results = [
            None,
            Some(TransactionResult::Commit),
            Some(TransactionResult::Abort),
        ];
        let (result, first) = (results[rng.usize(..3)], self.end);
        (0..rng.u8(1..4)).for_each(|_| self.append(rng, result.is_some()));
        let Some(result) = result else { return };
        if result == TransactionResult::Abort {
            self.committed.retain(|write| write.offset < first);
            self.aborted.push(AbortedRange {
                producer: PRODUCER,
                first,
                marker: self.end,
            });
        }
        let marker = TransactionMarker {
            producer: PRODUCER,
            epoch: ProducerEpoch(0),
            result,
            coordinator_epoch: CoordinatorEpoch(0),
        };
        let frame = marker.frame(self.end, LeaderEpoch(0), APPENDED, LOG.checksum_seed());
        self.frames.insert(self.end, frame.to_vec());
        self.end = self.end.plus(1);
    }

    fn append(&mut self, rng: &mut Rng, is_transactional: bool) {
        let (mut batch, mut bytes, base) = (BatchBuilder::new(), BytesMut::new(), self.end);
        batch.set_in_transaction(is_transactional);
        for _ in 0..rng.u8(1..4) {
            let write = Write {
                offset: self.end,
                key: rng.u8(..KEYS),
                is_tombstone: rng.u8(..3) == 0,
            };
            let value = (!write.is_tombstone).then_some(&b"value"[..]);
            batch
                .append(Some(&[write.key]), value, [], APPENDED)
                .unwrap();
            self.committed.push(write);
            self.end = self.end.plus(1);
        }
        let spec = BatchSpec {
            compression: if rng.bool() {
                Compression::Snappy
            } else {
                Compression::None
            },
            level: None,
            producer: is_transactional.then_some(ProducerStamp {
                id: PRODUCER,
                epoch: ProducerEpoch(0),
                base_sequence: Sequence(0),
            }),
        };
        batch.build_frame(LOG, &spec, &mut bytes).unwrap();
        let limits = ProduceLimits {
            max_message_bytes: usize::MAX,
            timestamp_type: TimestampType::CreateTime,
            timestamp_before_max_ms: i64::MAX,
            timestamp_after_max_ms: i64::MAX,
        };
        let frame = ProducedFrame::check_with(
            &mut bytes,
            LOG.checksum_seed(),
            &limits,
            APPENDED,
            Transactions::Accepted,
        );
        let frame = frame.unwrap().assign(base, LeaderEpoch(0), APPENDED);
        self.frames.insert(base, frame.bytes().to_vec());
    }
}

struct World {
    rng: Rng,
    bucket: MemoryBucket,
    source: Source,
    writer: Writer,
    pass: Option<Pass>,
    now: Timestamp,
}

impl World {
    async fn new(seed: u64) -> Self {
        let bucket = MemoryBucket::new(seed);
        let writer = claim(&bucket, 0).await.unwrap();
        Self {
            rng: Rng::with_seed(seed),
            bucket,
            source: Source::default(),
            writer,
            pass: None,
            now: APPENDED,
        }
    }

    async fn act(&mut self) -> Result<(), TierError> {
        let Head {
            log_start,
            tiered_end,
            ..
        } = *self.writer.draft();
        match self.rng.u8(..100) {
            0 => (self.writer, self.pass) = (claim(&self.bucket, self.rng.u64(..)).await?, None),
            1 => {
                self.writer
                    .trim(&self.bucket, log_start.plus(9).min(tiered_end))
                    .await?
            }
            2..14 => self.upload().await?,
            14..30 => {
                self.writer.commit(&self.bucket, self.now).await?;
                self.writer.empty_trash(&self.bucket, self.now).await?;
                self.check().await;
            }
            _ => self.compact().await?,
        }
        Ok(())
    }

    async fn upload(&mut self) -> Result<(), TierError> {
        (0..3).for_each(|_| self.source.grow(&mut self.rng));
        let end = self.writer.draft().tiered_end;
        let base = self
            .writer
            .next_base(Offset(end.0.saturating_sub(3)), APPENDED);
        let mut builder = ObjectBuilder::new(LOG, base);
        for (_, frame) in self
            .source
            .frames
            .range(base..end.plus(self.rng.u64(1..12)))
        {
            builder.push(frame, usize::MAX).unwrap();
        }
        self.writer
            .append(&self.bucket, builder.finish(self.source.aborted.clone()))
            .await
    }

    async fn compact(&mut self) -> Result<(), TierError> {
        self.now.0 += 1;
        let (end, limits) = (
            self.writer.draft().tiered_end,
            PassLimits {
                key_memory: 0,
                object_bytes: 1_000,
            },
        );
        let pass = self
            .pass
            .get_or_insert_with(|| Pass::start(&self.writer, end, limits));
        let rules = TombstoneRules {
            now: self.now.into(),
            delete_retention_ms: DELETE_RETENTION_MS,
            retain_from: Offset(u64::MAX),
        };
        if pass
            .step(&self.bucket, &mut self.writer, rules)
            .await?
            .is_some()
        {
            self.pass = None;
        }
        Ok(())
    }

    /// Runs passes until nothing is dirty, and lets the tombstones expire.
    async fn compact_all(&mut self) {
        self.compact().await.unwrap();
        while self.pass.is_some() || self.writer.draft().state().dirty_bytes > 0 {
            self.compact().await.unwrap();
        }
        self.writer.commit(&self.bucket, self.now).await.unwrap();
        self.now.0 += DELETE_RETENTION_MS as i64;
    }

    /// Checks that a `read_committed` consumer of the bucket gets the source's table, and returns
    /// what it read.
    async fn check(&self) -> Vec<Write> {
        self.bucket.set_faults(Faults::default());
        let (bucket, head) = (&self.bucket, self.writer.head());
        let (mut next, mut frames, mut aborted) = (head.log_start, Vec::new(), Vec::new());
        while let Some(entry) = find(bucket, head, Seek::Offset(next), Priority::Read)
            .await
            .unwrap()
        {
            let (index, bytes) = load_object(bucket, LOG, &entry, Priority::Read)
                .await
                .unwrap();
            frames.extend_from_slice(&bytes);
            let spans_end =
                |it: &&AbortedRange| it.first < entry.end && it.marker >= head.tiered_end;
            assert!(
                self.source
                    .aborted
                    .iter()
                    .filter(spans_end)
                    .all(|it| index.aborted.contains(it))
            );
            aborted.extend(index.aborted);
            next = entry.end;
        }
        let mut read = consume(&frames, aborted);
        read.retain(|write| write.offset >= head.log_start);
        assert_eq!(table(&read, head), table(&self.source.committed, head));
        read
    }
}

/// As in Kafka's consumer, an aborted transaction hides its producer's batches until an abort marker.
fn consume(mut frames: &[u8], mut aborted: Vec<AbortedRange>) -> Vec<Write> {
    let (mut read, mut is_aborted, mut decompressor) = (Vec::new(), false, Decompressor::new());
    while !frames.is_empty() {
        let frame = Frame::check_stored(frames, LOG.checksum_seed()).unwrap();
        frames = &frames[frame.len()..];
        is_aborted |= aborted
            .extract_if(.., |it| it.first < frame.next_offset())
            .count()
            > 0;
        let batch = frame.batch();
        let attributes = batch.header().attributes;
        for record in batch
            .records(&mut decompressor, 1 << 20)
            .unwrap()
            .map(Result::unwrap)
        {
            let key = record.key.unwrap();
            if attributes.is_control() {
                is_aborted &= key != [0; 4];
            } else if !(is_aborted && attributes.is_transactional()) {
                read.push(Write {
                    offset: record.offset,
                    key: key[0],
                    is_tombstone: record.value.is_none(),
                });
            }
        }
    }
    read
}

/// The offset of each key's value within the head's range.
fn table(writes: &[Write], head: &Head) -> BTreeMap<u8, Offset> {
    let mut table = BTreeMap::new();
    for write in writes
        .iter()
        .filter(|write| (head.log_start..head.tiered_end).contains(&write.offset))
    {
        match write.is_tombstone {
            true => table.remove(&write.key),
            false => table.insert(write.key, write.offset),
        };
    }
    table
}

async fn claim(bucket: &MemoryBucket, nonce: u64) -> Result<Writer, TierError> {
    let claim = Claim {
        log: LOG,
        owner: Owner::default(),
        leader_epoch: LeaderEpoch(0),
        nonce,
        may_create: true,
    };
    Ok(Writer::claim(bucket, claim, APPENDED)
        .await?
        .with_page_entries(2))
}

fn run<F: Future<Output = ()> + 'static>(body: impl FnOnce() -> F + Send + 'static) {
    let start_options = StartOptions {
        name: "shard".to_owned(),
        core: None,
        kind: Kind::Uring,
    };
    millrace_runtime::start(&start_options, body)
        .unwrap()
        .join()
        .unwrap();
}

#[test]
fn every_commit_of_a_pass_has_the_same_table() {
    let histories = std::env::var("MILLRACE_HISTORIES").map_or(20, |count| count.parse().unwrap());
    run(move || async move {
        for seed in 0..histories {
            let mut world = World::new(seed).await;
            for _ in 0..400 {
                world.bucket.set_faults(Faults::hostile());
                let result = world.act().await;
                assert!(
                    !matches!(result, Err(TierError::Misaligned { .. })),
                    "seed {seed}"
                );
            }
            world.bucket.set_faults(Faults::default());
            (world.writer, world.pass) = (claim(&world.bucket, 1).await.unwrap(), None);
            world.compact_all().await;
            world.compact_all().await;
            let read = world.check().await;
            assert_eq!(
                read.len(),
                table(&read, world.writer.head()).len(),
                "seed {seed}: obsolete records remain"
            );
        }
    });
}

#[test]
fn unchanged_objects_are_not_uploaded_again() {
    run(|| async {
        let mut world = World::new(0).await;
        for _ in 0..30 {
            world.upload().await.unwrap();
        }
        for _ in 0..6 {
            world.compact_all().await;
        }
        let puts = world.bucket.requests().puts;
        world.compact_all().await;
        assert_eq!(world.bucket.requests().puts, puts);
    });
}

#[test]
fn a_pass_is_due_by_ratio_or_lag_and_spares_the_tail() {
    run(|| async {
        let mut world = World::new(0).await;
        while world.writer.draft().entries.len() < 8 {
            world.upload().await.unwrap();
        }
        let mut head = world.writer.draft().clone();
        head.entries.iter_mut().for_each(|entry| entry.bytes = 100);
        let mut settings = TopicSettings {
            segment_ms: 500,
            ..TopicSettings::default()
        };
        let delay = |head: &Head, settings: &TopicSettings| {
            let (due, earliest) = (
                plan::due(head, settings),
                plan::earliest(&head.state(), settings),
            );
            assert!(earliest <= due && earliest.is_some() == due.is_some());
            due.map(|due| due.0 - APPENDED.0)
        };
        assert_eq!(delay(&head, &settings), Some(500));
        settings.segment_bytes = 200;
        assert_eq!(plan::due(&head, &settings), Some(Timestamp(0)));
        assert_eq!(
            plan::eligible_end(&head, &settings, APPENDED),
            head.entries[5].end
        );
        settings.min_compaction_lag_ms = 70;
        assert_eq!(delay(&head, &settings), Some(70));
        head.cleaned_to = head.entries[5].end;
        assert_eq!(delay(&head, &settings), None);
        settings.max_compaction_lag_ms = 300;
        assert_eq!(delay(&head, &settings), Some(300));
        head.cleaned_to = head.tiered_end;
        assert_eq!(delay(&head, &settings), None);
    });
}
