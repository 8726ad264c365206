//! Runs one history: several process incarnations with a few logs on one disk, and bit rot between
//! the incarnations.

use std::cell::{Cell, RefCell};
use std::path::{Path, PathBuf};
use std::rc::Rc;

use millrace_model::{LeaderEpoch, LogId, PartitionId, TopicId, TopicSettings};
use millrace_storage::disk::memory::MemoryDisk;
use millrace_storage::disk::memory::executor::LocalTasks;

use super::incarnation::Incarnation;
use super::journals::Journals;
use super::ledger::Ledger;
use super::producer::Producer;
use super::trace::{Trace, Violation};
use super::world::{AllowedFaults, World, trace};

/// The data directory.
pub(super) const ROOT: &str = "/data";

/// The clock when a history begins.
const START_MS: i64 = 1_700_000_000_000;

/// Runs the history for `seed`.
///
/// # Errors
/// The first violation.
pub(super) fn run(seed: u64, trace: Rc<Trace>) -> Result<(), Violation> {
    run_with(seed, trace, false)
}

/// Runs a history with logs that share journals. Bit rot affects only the journals.
///
/// # Errors
/// Same as [`run`].
pub(super) fn run_journaled(seed: u64, trace: Rc<Trace>) -> Result<(), Violation> {
    run_with(seed, trace, true)
}

fn run_with(seed: u64, trace: Rc<Trace>, journaled: bool) -> Result<(), Violation> {
    let mut rng = fastrand::Rng::with_seed(seed);
    let mut disk = MemoryDisk::new(rng.u64(..));
    let world = world(trace, rng.fork());
    let logs: Vec<_> = (0..=world.random_below(3))
        .map(|name| LogFixture::new(name as usize, &world))
        .collect();
    let journals = journaled.then(|| Rc::new(Journals::new(&world)));
    let incarnations = 2 + world.random_below(4);
    for incarnation in 0..incarnations {
        let incarnation = Incarnation {
            world: world.clone(),
            disk: disk.clone(),
            epoch: LeaderEpoch(incarnation as u32),
            tasks: LocalTasks::new(rng.u64(..)),
            allowed: AllowedFaults {
                errors: world.one_in(5),
                full: world.one_in(5),
            },
            last: incarnation + 1 == incarnations,
            journals: journals.clone(),
        };
        incarnation.run(&logs)?;
        disk = incarnation.end(&mut rng);
        match &journals {
            Some(journals) => journals.flip_bit(&world, &disk, &logs),
            None => logs.iter().for_each(|log| log.flip_bits(&world, &disk)),
        }
    }
    Ok(())
}

pub(super) fn world(trace: Rc<Trace>, rng: fastrand::Rng) -> World {
    World {
        trace,
        rng: Rc::new(RefCell::new(rng)),
        clock: Rc::new(Cell::new(START_MS)),
        violation: Rc::default(),
    }
}

/// A segment length that makes segments roll every few batches.
pub(super) fn segment_bytes(world: &World) -> u64 {
    8192 + world.random_below(60_000)
}

/// The state that persists across incarnations: a log's ledger, settings and producers.
pub(super) struct LogFixture {
    pub(super) name: usize,
    pub(super) id: LogId,
    pub(super) ledger: Rc<RefCell<Ledger>>,
    pub(super) settings: RefCell<TopicSettings>,
    pub(super) producers: Vec<Rc<Producer>>,
    pub(super) bit_flip: RefCell<Option<BitFlip>>,
    /// Whether the log reported damage in the previous incarnation.
    pub(super) damaged: Cell<bool>,
}

/// A flipped bit.
pub(super) struct BitFlip {
    path: PathBuf,
    byte: u64,
    bit: u8,
    /// The byte's value after the flip.
    value: u8,
}

impl LogFixture {
    pub(super) fn new(name: usize, world: &World) -> Self {
        let mut topic = [0; 16];
        topic.fill_with(|| world.random_below(256) as u8);
        let id = LogId {
            topic: TopicId(topic),
            partition: PartitionId(name as u32),
        };
        let settings = TopicSettings {
            segment_bytes: segment_bytes(world),
            write_caching: world.one_in(4),
            flush_bytes: 1 + world.random_below(30_000),
            flush_ms: 1 + world.random_below(100),
            segment_ms: 100 + world.random_below(2000),
            retention_ms: world.one_in(6).then(|| 100 + world.random_below(500)),
            retention_bytes: world.one_in(6).then(|| world.random_below(150_000)),
            ..TopicSettings::default()
        };
        let producers = (0..world.random_below(3)).map(|index| {
            let id = (name as i64 + 1) * 100 + index as i64;
            Rc::new(Producer::new(id))
        });
        Self {
            name,
            id,
            ledger: Rc::new(RefCell::new(Ledger::new(id))),
            settings: RefCell::new(settings),
            producers: producers.collect(),
            bit_flip: RefCell::new(None),
            damaged: Cell::new(false),
        }
    }

    /// Between two incarnations, occasionally flips a bit in the log's files or restores an earlier
    /// flip. After a restore, a log that reported damage must be intact again.
    fn flip_bits(&self, world: &World, disk: &MemoryDisk) {
        if let Some(bit_flip) = self.bit_flip.take() {
            let content = disk.content(&bit_flip.path).unwrap_or_default();
            let is_unchanged = content.get(bit_flip.byte as usize) == Some(&bit_flip.value);
            if self.damaged.get() && is_unchanged {
                disk.flip(&bit_flip.path, bit_flip.byte, bit_flip.bit)
                    .expect("the file was just read");
                self.ledger.borrow_mut().mark_restored();
                trace!(world, "{} the bit is restored", self.name);
            }
            return;
        }
        if self.ledger.borrow().has_flipped_bits() || !world.one_in(10) {
            return;
        }
        let dir = Path::new(ROOT).join("logs").join(self.id.to_string());
        let files = disk.files(&dir);
        let Some((path, len)) = files.get(world.random_below(files.len() as u64) as usize) else {
            return;
        };
        if *len == 0 {
            return;
        }
        let (byte, bit) = (world.random_below(*len), world.random_below(8) as u8);
        disk.flip(path, byte, bit)
            .expect("the file was just listed");
        let value = disk.content(path).expect("the file was just listed")[byte as usize];
        trace!(
            world,
            "{} bit {bit} of byte {byte} in {} is flipped",
            self.name,
            path.display()
        );
        self.ledger.borrow_mut().mark_corrupted();
        self.bit_flip.replace(Some(BitFlip {
            path: path.clone(),
            byte,
            bit,
            value,
        }));
    }
}
