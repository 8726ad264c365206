//! Tests the recovery of an in-memory journal after torn and corrupt writes.

use super::codec::{HEADER_LEN, JournalRun, JournalWrite, LABEL_BLOCKS, Label, Shape};
use super::reader::{RecoveredJournal, RecoveredWrite};
use super::ring::{NextWrite, Ring};
use super::{fuzz, read_counting, read_image};
use crate::disk::{BLOCK_LEN, SECTOR_LEN};
use millrace_model::{LogId, Offset, PartitionId, Timestamp, TopicId};

/// A journal model that randomly decides which writes are still needed.
struct Model {
    rng: fastrand::Rng,
    label: Label,
    file: Vec<u8>,
    ring: Ring,
    epoch: u32,
    /// The durable writes that are still needed, oldest first.
    needed: Vec<RecoveredWrite>,
    /// The number of wrap-arounds, counted by later writes that start in the first chunk.
    wraparounds: u32,
}

impl Model {
    fn new(seed: u64) -> Self {
        let mut rng = fastrand::Rng::with_seed(seed);
        let shape = Shape::new(rng.u32(4..9), rng.u32(2..5)).expect("a small journal");
        let id = rng.u64(..);
        let label = Label { shape, id };
        let mut file = label.encode();
        file.resize(shape.bytes() as usize, 0);
        let (_, recovered) = read_image(&file).expect("the label is valid");
        Self {
            rng,
            label,
            file,
            ring: Ring::new(shape, &recovered),
            epoch: 1,
            needed: Vec::new(),
            wraparounds: 0,
        }
    }

    /// The bytes of the next write, with up to `capacity` blocks.
    fn write(&mut self, capacity: u32, tail: (u64, u32)) -> Vec<u8> {
        let (mut bytes, mut run_at) = (vec![0; HEADER_LEN], Vec::new());
        let len = self.rng.usize(0..=capacity as usize * BLOCK_LEN);
        while bytes.len() + 2 * HEADER_LEN <= len {
            let frames = self.rng.usize(HEADER_LEN..=len - bytes.len() - HEADER_LEN) / 16 * 16;
            let log = LogId {
                topic: TopicId([1; 16]),
                partition: PartitionId(self.rng.u32(..9)),
            };
            let base = Offset(self.rng.u64(..1000));
            run_at.push(bytes.len());
            let run = JournalRun {
                broker: 0,
                log,
                generation: 1,
                base,
                next: base.plus(1),
                in_log: Offset(0),
            };
            bytes.extend(run.encode(frames));
            let byte = self.rng.u8(..);
            bytes.resize(bytes.len() + frames, byte);
        }
        let header = JournalWrite::new(self.ring.serial(), tail, self.epoch, Timestamp(7));
        header.seal(&mut bytes, run_at.iter().copied(), self.label.seed());
        bytes
    }

    /// Writes to the file. `torn` leaves some sectors unchanged, usually with data of an earlier
    /// lap.
    fn put(&mut self, at: usize, bytes: &[u8], torn: bool) {
        for (n, sector) in bytes.chunks(SECTOR_LEN).enumerate() {
            if !torn || self.rng.bool() {
                let at = at + n * SECTOR_LEN;
                self.file[at..at + SECTOR_LEN].copy_from_slice(sector);
            }
        }
    }

    /// Closes the journal when no write is needed any more.
    fn close(&mut self, torn: bool) {
        let serial = self.ring.serial();
        let (block, is_closing) = match self.ring.closing_block() {
            NextWrite::Runs { block, .. } => (block, true),
            NextWrite::TailUpdate { block } => (block, false),
            NextWrite::Full => panic!("a closing block always fits"),
        };
        let header = JournalWrite {
            is_closing,
            ..JournalWrite::new(serial, (serial, block), self.epoch, Timestamp(7))
        };
        let mut bytes = header.encode_empty(self.label.seed());
        bytes.resize(BLOCK_LEN, 0);
        self.put(block as usize * BLOCK_LEN, &bytes, torn);
        match (torn, is_closing) {
            (true, _) => self.restart(),
            (false, true) => self.ring.record_closing_write(block),
            (false, false) => {
                self.ring.record_write(block, 1, serial);
                self.close(false);
            }
        }
    }

    /// Restarts the broker.
    fn restart(&mut self) {
        self.ring = Ring::new(self.label.shape, &self.recover_and_check());
        self.epoch += 1;
    }

    /// Performs one write. `torn` skips random sectors and then recovers the journal.
    fn step(&mut self, torn: bool) {
        let serial = self.ring.serial();
        let done = match self.rng.u8(..3) {
            0 => self.rng.usize(..=self.needed.len()),
            _ => 0,
        };
        self.needed.drain(..done);
        let oldest = self
            .needed
            .first()
            .map(|write| (write.serial, write.blocks.start));
        let min = self.rng.u32(1..=self.label.shape.max_blocks());
        let (block, capacity) = match self
            .ring
            .next(min, oldest.map_or(serial, |(serial, _)| serial))
        {
            NextWrite::Runs { block, capacity } => (block, capacity),
            NextWrite::TailUpdate { block } => (block, 0),
            NextWrite::Full => return self.needed.clear(),
        };
        let tail = oldest.unwrap_or((serial, block));
        let mut bytes = self.write(capacity, tail);
        let len = bytes.len();
        bytes.resize(len.next_multiple_of(BLOCK_LEN), 0);
        let blocks = (bytes.len() / BLOCK_LEN) as u32;
        self.wraparounds += u32::from(block == LABEL_BLOCKS && serial > 1);
        let at = block as usize * BLOCK_LEN;
        self.put(at, &bytes, torn);
        // The padding of the last block is irrelevant.
        let is_complete = self.file[at..at + len] == bytes[..len];
        if is_complete {
            let (_, recovered) = read_image(&self.file).expect("the label is valid");
            let last = recovered.writes.last().expect("the data was just written");
            assert_eq!(
                (last.serial, last.blocks.clone()),
                (serial, block..block + blocks)
            );
            self.needed.push(last.clone());
        }
        match torn {
            false => {
                self.ring.record_write(block, blocks, tail.0);
            }
            true => self.restart(),
        }
    }

    /// Recovers the journal and checks that it has all needed writes.
    fn recover_and_check(&self) -> RecoveredJournal {
        let (label, recovered) = read_image(&self.file).expect("the label is valid");
        assert_eq!(label, self.label);
        assert!(
            !recovered.is_damaged,
            "no damage is expected: {recovered:?}"
        );
        let tail = self
            .needed
            .first()
            .map_or(recovered.serial, |write| write.serial);
        let needed = recovered.writes.iter().filter(|write| write.serial >= tail);
        assert!(
            needed.eq(&self.needed),
            "{recovered:?} instead of {:?}",
            self.needed
        );
        recovered
    }
}

#[test]
fn needed_runs_survive_repeated_power_loss() {
    let mut wraparounds = 0;
    for seed in 0..400 {
        let mut model = Model::new(seed);
        let tears = model.rng.u8(2..10);
        for _ in 0..150 {
            let torn = model.rng.u8(..tears) == 0;
            match model.needed.is_empty() && model.rng.bool() {
                true => model.close(torn),
                false => model.step(torn),
            }
            let recovered = model.recover_and_check();
            assert_eq!(recovered.serial, model.ring.serial(), "seed {seed}");
        }
        wraparounds += model.wraparounds;
    }
    assert!(wraparounds > 1_000, "too few wraparounds: {wraparounds}");
}

#[test]
fn damage_before_the_last_write_is_reported() {
    let (mut reported, mut corrupted) = (0, 0);
    for seed in 0..300 {
        let mut model = Model::new(seed);
        for _ in 0..model.rng.u32(3..40) {
            model.step(false);
        }
        let last = model.needed.len().saturating_sub(1);
        if last == 0 {
            continue;
        }
        let victim = model.needed[model.rng.usize(..last)].clone();
        let at = victim.blocks.start as usize * BLOCK_LEN + model.rng.usize(..HEADER_LEN);
        model.file[at] ^= 1;
        let (_, recovered) = read_image(&model.file).expect("the label is valid");
        corrupted += 1;
        reported += u32::from(recovered.is_damaged);
        assert!(
            recovered
                .writes
                .iter()
                .all(|write| write.serial != victim.serial)
        );
        assert_eq!(
            recovered.serial,
            model.ring.serial(),
            "later writes are recovered, seed {seed}"
        );
    }
    assert!(
        corrupted > 50 && reported == corrupted,
        "{reported} of {corrupted} corruptions were reported"
    );
}

#[test]
fn random_input_never_panics() {
    let mut rng = fastrand::Rng::with_seed(1);
    for _ in 0..3_000 {
        let bytes: Vec<u8> = (0..rng.usize(..240)).map(|_| rng.u8(..)).collect();
        fuzz(&bytes);
    }
}

#[test]
fn many_small_writes_are_found_by_reading_the_file_about_once() {
    const WRITES: u32 = 1_000;
    let mut model = Model::new(1);
    let shape = Shape::new(256, 8).expect("a journal of 8 MiB");
    model.label.shape = shape;
    model.file = model.label.encode();
    model.file.resize(shape.bytes() as usize, 0);
    model.ring = Ring::new(shape, &model.recover_and_check());
    for _ in 0..WRITES {
        let NextWrite::Runs { block, .. } = model.ring.next(1, 1) else {
            panic!("half of the journal is free");
        };
        let bytes = model.write(1, (1, LABEL_BLOCKS));
        let at = block as usize * BLOCK_LEN;
        model.file[at..at + bytes.len()].copy_from_slice(&bytes);
        model.ring.record_write(block, 1, 1);
    }
    let (_, recovered, read) = read_counting(&model.file).expect("the label is valid");
    assert_eq!(recovered.writes.len(), WRITES as usize);
    assert!(read <= shape.blocks() as usize, "{read} blocks");
}
