//! Tests flushes of a log with `write.caching` that defer their last block.

use crate::support;

use millrace_model::{Offset, Timestamp, TopicSettings};
use millrace_storage::disk::memory::MemoryDisk;
use millrace_storage::{Log, LogMove, ReaderMemory};
use std::rc::Rc;
use support::{Machine, expected, frame, now};

const FLUSH_MS: i64 = 100;

struct Producer {
    machine: Machine,
    log: Log<MemoryDisk>,
    rng: fastrand::Rng,
    time: Timestamp,
    /// When each frame of ten records was appended.
    append_times: Vec<Timestamp>,
}

impl Producer {
    /// Runs until a block is deferred.
    fn new(seed: u64) -> Self {
        let settings = TopicSettings {
            write_caching: true,
            segment_bytes: 200 << 10,
            ..support::small()
        };
        let machine = Machine::new(seed, settings);
        machine.storage.set_reader_memory(ReaderMemory {
            tail_bytes: 0,
            read_cache_bytes: 1 << 20,
        });
        let mut producer = Self {
            log: machine.open().0,
            machine,
            rng: fastrand::Rng::with_seed(seed),
            time: now(),
            append_times: Vec::new(),
        };
        while producer.log.deferred_from().is_none() {
            assert!(producer.append_times.len() < 2_000, "no block is deferred");
            producer.step();
        }
        producer
    }

    fn step(&mut self) {
        if self.rng.u8(..4) == 0 {
            self.log
                .append(self.time, &[frame(self.log.accepted_end().0, None)])
                .unwrap();
            self.append_times.push(self.time);
        }
        self.tick();
    }

    /// Lets a millisecond pass, and checks `flush.ms` for every frame.
    fn tick(&mut self) {
        self.time.0 += 1;
        let (log, time, by_writer) = (self.log.clone(), self.time, self.rng.bool());
        self.machine.run(async move {
            if !by_writer {
                log.maintain_due(time).await;
            } else if log.time_to_flush(time).is_zero() {
                log.write_delayed(log.written_end().plus(1), time).await;
            }
            log.prepare_space().await;
        });
        let due = self
            .append_times
            .partition_point(|it| it.0 + FLUSH_MS <= time.0);
        assert!(self.log.durable_end().0 >= 10 * due as u64);
    }

    /// Checks what readers get now and after a power failure.
    fn check(mut self) {
        while self.machine.storage.trim() {}
        assert!(
            self.machine.records(&self.log, Offset::ZERO) == expected(0..self.log.accepted_end().0)
        );
        let after = Machine::with_disk(
            self.machine.disk.crash(&mut self.rng),
            1,
            support::small(),
            2,
        );
        let (log, report) = after.open();
        assert_eq!(report.damaged_at, None);
        assert!(log.accepted_end() >= self.log.durable_end());
        after.fill(&log, 1);
        assert!(after.records(&log, Offset::ZERO) == expected(0..log.accepted_end().0));
    }
}

#[test]
fn every_frame_is_readable_at_once_and_durable_within_flush_ms() {
    for seed in 0..40 {
        let mut producer = Producer::new(seed);
        (0..seed * 37).for_each(|_| producer.step());
        producer.check();
    }
}

#[test]
fn a_deferred_block_is_flushed_when_the_producer_stops() {
    let mut producer = Producer::new(1);
    (0..FLUSH_MS).for_each(|_| producer.tick());
    assert_eq!(producer.log.durable_end(), producer.log.accepted_end());
    producer.check();
}

#[test]
fn a_durable_write_follows_a_deferred_block() {
    let producer = Producer::new(2);
    producer.log.apply_settings(Rc::default());
    producer.machine.fill(&producer.log, 1);
    assert_eq!(producer.log.durable_end(), producer.log.accepted_end());
    producer.check();
}

#[test]
fn a_truncation_keeps_the_frames_below_a_deferred_one() {
    for seed in 0..10 {
        let producer = Producer::new(seed);
        let (log, to) = (
            producer.log.clone(),
            Offset(producer.log.accepted_end().0 - 10),
        );
        producer
            .machine
            .run(async move { log.truncate(to).await })
            .unwrap();
        assert_eq!(producer.log.durable_end(), to);
        producer.check();
    }
}

#[test]
fn a_deferred_block_is_written_to_the_directory_that_the_log_has_moved_to() {
    let mut producer = Producer::new(3);
    let machine = &producer.machine;
    let (log, home) = (producer.log.clone(), machine.storage.clone());
    let other = home.sibling(machine.disk.clone(), "/other".into());
    machine.run(async move {
        for (source, target) in [(&home, &other), (&other, &home)] {
            let mut log_move = LogMove::to(target);
            log_move.add(&log).await.unwrap();
            let copied = log_move.pause().await.unwrap().copy_rest().await.unwrap();
            copied.commit(async { Ok::<(), ()>(()) }).await.unwrap();
            source.discard_copy(log.id()).await.unwrap();
        }
    });
    assert!(producer.log.deferred_from().is_some());
    (0..FLUSH_MS).for_each(|_| producer.tick());
    producer.check();
}
