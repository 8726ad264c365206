//! Seeded histories of current and deposed leaders on a faulty bucket.
//!
//! A step advances one task to the next effect or answer of a request, and is followed by a check.
//! Tasks freeze and crash at any such point. `MILLRACE_HISTORIES` sets the number of histories.

use std::cell::Cell;
use std::rc::Rc;

use fastrand::Rng;
use futures_lite::FutureExt;
use futures_lite::future::{BoxedLocal, block_on, poll_once, yield_now, zip};
use millrace_model::{LeaderEpoch, Offset, Timestamp};
use millrace_tier::memory::{Faults, MemoryBucket};
use millrace_tier::{
    ChangeAuthor, Claim, Head, Priority, Retention, Seek, TierError, Writer, find, purge, sweep,
    take_over, tombstone,
};

use crate::checker::{Checker, check_lookups, ensure};
use crate::support::{LOG, NOW, change_author, claim, object, owner, time_of};

const HISTORIES: u64 = 100;
const STEPS: usize = 600;

/// The grace period of the trash. A step takes one millisecond.
const GRACE_MS: i64 = 20;

/// The state that tasks share.
#[derive(Default)]
struct Cluster {
    now: Cell<Timestamp>,
    /// The highest local start offset of any replica.
    evicted: Cell<u64>,
    /// The highest log start offset of any replica.
    expired: Cell<u64>,
}

struct Leader {
    bucket: MemoryBucket,
    cluster: Rc<Cluster>,
    rng: Rng,
    /// A new leader may have missed every change of the log start offset.
    log_start: Offset,
}

impl Leader {
    async fn run(mut self, claim: Claim) -> Result<(), String> {
        loop {
            match self.term(claim).await {
                TierError::Fenced(_) | TierError::ForeignOwner(_) | TierError::Deleted => {
                    return Ok(());
                }
                error @ TierError::Misaligned { .. } => return Err(error.to_string()),
                _ => {}
            }
        }
    }

    async fn term(&mut self, claim: Claim) -> TierError {
        let claim = Claim {
            nonce: self.rng.u64(..),
            ..claim
        };
        let mut writer = match Writer::claim(&self.bucket, claim, self.cluster.now.get()).await {
            Ok(writer) => writer.with_page_entries(2),
            Err(error) => return error,
        };
        loop {
            let max_steps = self.rng.usize(1..40);
            let cancel = async {
                for _ in 0..max_steps {
                    yield_now().await;
                }
                Ok(())
            };
            match self.run_random_action(&mut writer).or(cancel).await {
                Ok(())
                | Err(
                    TierError::Bucket(_) | TierError::Damaged { .. } | TierError::Missing { .. },
                ) => {}
                Err(error) => return error,
            }
            self.cluster
                .evicted
                .update(|evicted| evicted.max(writer.head().tiered_end.0));
        }
    }

    async fn run_random_action(&mut self, writer: &mut Writer) -> Result<(), TierError> {
        let (bucket, now) = (&self.bucket, self.cluster.now.get());
        let end = writer.draft().tiered_end;
        match self.rng.u8(..20) {
            0..8 => {
                let local_start = if self.rng.u8(..4) == 0 {
                    Offset::ZERO
                } else {
                    end
                };
                let base = writer.next_base(local_start, NOW);
                writer
                    .append(bucket, object(base.0..end.0 + self.rng.u64(1..4)))
                    .await
            }
            8..13 => writer.commit(bucket, now).await,
            13 => self.expire(writer).await,
            14..16 => self.rewrite(writer).await,
            16 | 17 => writer
                .empty_trash(bucket, Timestamp(now.0 - GRACE_MS))
                .await
                .map(drop),
            18 => sweep(bucket, writer.head()).await.map(drop),
            _ => {
                writer.discard_uploads();
                writer.trim(bucket, self.log_start).await
            }
        }
    }

    async fn expire(&mut self, writer: &mut Writer) -> Result<(), TierError> {
        let Head {
            log_start,
            tiered_end,
            ..
        } = *writer.draft();
        let retention = Retention {
            future: None,
            before: self.rng.bool().then(|| time_of(log_start.0 + 4)),
            excess_bytes: self.rng.u64(..800),
        };
        self.log_start = self.log_start.max(match self.rng.u8(..20) {
            0 => tiered_end.plus(self.rng.u64(..5)),
            1 | 2 => Offset(self.rng.u64(log_start.0..=tiered_end.0)),
            3..10 => log_start.plus(1),
            _ => writer.expired_below(&self.bucket, retention).await?,
        });
        self.cluster
            .expired
            .update(|expired| expired.max(self.log_start.0));
        writer.trim(&self.bucket, self.log_start).await
    }

    /// Replaces some objects by two with another boundary, as compaction does.
    async fn rewrite(&mut self, writer: &mut Writer) -> Result<(), TierError> {
        let (bucket, draft) = (&self.bucket, writer.draft());
        let at = |offset| {
            find(
                bucket,
                draft,
                Seek::Offset(Offset(offset)),
                Priority::Background,
            )
        };
        let from = self.rng.u64(draft.log_start.0..=draft.tiered_end.0);
        let Some((first, last)) = at(from).await?.zip(at(from + self.rng.u64(2..14)).await?) else {
            return Ok(());
        };
        let middle = (from & !1) + 2;
        let left = writer.upload(bucket, object(first.base().0..middle));
        let right = writer.upload(bucket, object(middle..last.end.0));
        let (left, right) = zip(left, right).await;
        writer.replace(bucket, &[left?, right?]).await
    }
}

struct World {
    bucket: MemoryBucket,
    cluster: Rc<Cluster>,
    rng: Rng,
    tasks: Vec<BoxedLocal<Result<(), String>>>,
    epoch: u32,
    generation: u64,
    checker: Checker,
}

impl World {
    fn new(seed: u64) -> Self {
        let mut rng = Rng::with_seed(seed);
        let bucket = MemoryBucket::new(rng.u64(..)).with_sleep(|_| Box::pin(yield_now()));
        bucket.set_faults(Faults::hostile());
        Self {
            bucket,
            cluster: Rc::default(),
            rng,
            tasks: Vec::new(),
            epoch: 0,
            generation: 1,
            checker: Checker::default(),
        }
    }

    fn step(&mut self) -> Result<(), String> {
        self.cluster.now.update(|now| Timestamp(now.0 + 1));
        let count = self.tasks.len();
        match self.rng.u32(..600) {
            _ if count == 0 => self.start_leader(),
            0..4 => {
                self.epoch += 1;
                self.start_leader();
            }
            4 => self.start_leader(),
            5..9 => drop(self.tasks.remove(self.rng.usize(..count))),
            9 => self.restore(),
            10..24 => self.bucket.set_faults(Faults {
                is_unavailable: self.rng.u8(..10) == 0,
                ..Faults::hostile()
            }),
            choice => {
                let task = if choice < 120 {
                    self.rng.usize(..count)
                } else {
                    count - 1
                };
                if let Some(result) = block_on(poll_once(&mut self.tasks[task])) {
                    drop(self.tasks.remove(task));
                    result?;
                }
            }
        }
        self.check()
    }

    fn start_leader(&mut self) {
        let leader = Leader {
            bucket: self.bucket.clone(),
            cluster: Rc::clone(&self.cluster),
            rng: self.rng.fork(),
            log_start: Offset::ZERO,
        };
        self.tasks.push(leader.run(self.claim()).boxed_local());
    }

    /// Restores the cluster, or deletes and restores the topic, while the old leaders still run.
    fn restore(&mut self) {
        let is_cluster = self.rng.bool();
        self.generation += u64::from(is_cluster);
        let author = ChangeAuthor {
            nonce: self.rng.u64(..),
            ..change_author(self.generation)
        };
        let (bucket, epoch) = (self.bucket.clone(), LeaderEpoch(self.epoch));
        self.epoch += 1;
        self.tasks.push(Box::pin(async move {
            drop(match is_cluster {
                true => take_over(&bucket, author).await,
                false => tombstone(&bucket, author, epoch).await,
            });
            Ok(())
        }));
    }

    /// Ends the faults. One more leader must then leave exactly the objects that its head lists.
    fn quiesce(&mut self) -> Result<(), String> {
        let bucket = &self.bucket.clone();
        bucket.set_faults(Faults::default());
        bucket.apply_late_writes();
        self.check()?;
        let clean = async {
            let mut writer = Writer::claim(bucket, self.claim(), NOW).await?;
            sweep(bucket, writer.head()).await?;
            writer.empty_trash(bucket, NOW).await?;
            writer.commit(bucket, NOW).await
        };
        block_on(clean).map_err(|error| error.to_string())?;
        self.check()?;
        ensure(
            bucket.keys().len() == bucket.audit(LOG)?.listed.len() + 1,
            "an orphan remains",
        )?;
        check_lookups(bucket, &self.checker.head)
    }

    fn purge(&mut self) -> Result<(), String> {
        self.bucket.set_faults(Faults::hostile());
        while block_on(purge(
            &self.bucket,
            change_author(self.generation),
            LeaderEpoch(u32::MAX),
        ))
        .is_err()
        {
            self.bucket.audit(LOG)?;
        }
        ensure(self.bucket.keys().is_empty(), "the purge left an object")
    }

    fn check(&mut self) -> Result<(), String> {
        self.checker.check(
            &self.bucket,
            self.cluster.evicted.get(),
            self.cluster.expired.get(),
        )
    }

    fn claim(&self) -> Claim {
        Claim {
            owner: owner(self.generation),
            ..claim(self.epoch)
        }
    }
}

/// Runs a history and returns its last head.
fn history(seed: u64) -> Result<Head, String> {
    let mut world = World::new(seed);
    (0..STEPS).try_for_each(|_| world.step())?;
    world.quiesce()?;
    world.purge()?;
    Ok(world.checker.head)
}

#[test]
fn histories_keep_the_invariants() {
    let count =
        std::env::var("MILLRACE_HISTORIES").map_or(HISTORIES, |count| count.parse().unwrap());
    let heads = (0..count)
        .map(|seed| history(seed).unwrap_or_else(|violation| panic!("seed {seed}: {violation}")));
    let depth = heads
        .flat_map(|head| head.entries)
        .map(|entry| entry.id.level)
        .max();
    assert!(
        count < HISTORIES || depth >= Some(2),
        "no history has nested pages"
    );
}

#[test]
fn a_seed_determines_its_history() {
    assert_eq!(history(3), history(3));
}

#[cfg(debug_assertions)]
#[test]
fn every_planted_fault_is_caught() {
    use millrace_tier::planted::{Planted, plant};

    for &fault in Planted::ALL {
        plant(Some(fault));
        let caught = (0..HISTORIES).find_map(|seed| Some((seed, history(seed).err()?)));
        plant(None);
        let (seed, violation) = caught.unwrap_or_else(|| panic!("{fault:?} was not caught"));
        eprintln!("{fault:?}: seed {seed}: {violation}");
    }
}
