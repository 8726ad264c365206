//! Runs the state machine on a model of three replicas, with failovers, replaced leaders that keep
//! serving, torn and repeated writes, power loss, unclean elections, retention and resets.
//!
//! `MILLRACE_QUEUE_HISTORIES` sets the number of seeds.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use fastrand::Rng;
use millrace_model::{LeaderEpoch, LeaderEpochs, Offset, Timestamp};
use millrace_queues::AcknowledgeType::{Accept, Reject, Release, Renew};
use millrace_queues::*;

use crate::checker::{CheckResult, Checker, ObservationTime, require};

const STEPS: usize = 400;
const GROUPS: [&str; 2] = ["g", "h"];

#[derive(Clone, PartialEq)]
struct Record {
    id: u64,
    epoch: u32,
    batch: Range<Offset>,
    is_hole: bool,
}

/// The logs of a replica. The entries below the start offsets are kept but never read.
#[derive(Clone, Default)]
struct Replica {
    records: Vec<Record>,
    log_start: Offset,
    entries: Vec<Arc<[u8]>>,
    first_entry: usize,
}

#[derive(Default)]
struct Leader {
    epoch: u32,
    logs: Replica,
    state: ShareState,
    write: Option<Write>,
    /// How many entries each replica has on disk.
    durable: [usize; 3],
    responses: Vec<Response>,
    /// Deliveries that consumers may still acknowledge, perhaps too late.
    delivered: Vec<(usize, Holder, Range<Offset>)>,
}

/// The confirmation of an acknowledgement, waiting for its write.
struct Response {
    write: WriteId,
    checker: (usize, StateEpoch),
    guarantees: Vec<(u64, i64)>,
    start: u64,
}

struct World {
    rng: Rng,
    now: i64,
    next_id: u64,
    settings: Settings,
    limits: WriteLimits,
    leader: Leader,
    /// A leader that does not know that it was replaced.
    replaced: Option<Leader>,
    /// Replicas that left the ISR at some time.
    outdated: [Replica; 2],
    /// The coordinator's state epoch for each group. Multiples of 4 are deletions.
    target_epochs: [u64; 2],
    checkers: BTreeMap<(usize, StateEpoch), Checker>,
}

impl World {
    fn new(seed: u64) -> Self {
        let mut rng = Rng::with_seed(seed);
        let settings = Settings {
            lock_ms: rng.u32(50..400),
            delivery_limit: rng.u16(2..7),
            max_locks: rng.u32(4..60),
            allows_renewal: true,
            backoff_ms: rng.u64(..3) * 60,
            backoff_max_ms: 500,
            has_dead_letters: rng.bool(),
        };
        let limits = WriteLimits {
            ranges: rng.usize(1..8),
            log_bytes: rng.usize(100..2000),
        };
        let mut world = Self {
            rng,
            now: 1,
            next_id: 0,
            settings,
            limits,
            leader: Leader::default(),
            replaced: None,
            outdated: Default::default(),
            target_epochs: [1; 2],
            checkers: BTreeMap::new(),
        };
        world.elect(Replica::default());
        world
    }

    fn step(&mut self) -> CheckResult {
        let group = self.rng.usize(..4) / 3;
        match self.rng.u32(..200) {
            0..90 => self.consume(group)?,
            90..100 => {
                if let Some(replaced) = self.replaced.take() {
                    let current = std::mem::replace(&mut self.leader, replaced);
                    self.consume(group)?;
                    self.confirm();
                    self.replaced = Some(std::mem::replace(&mut self.leader, current));
                }
            }
            100..145 => self.replicate(),
            145..165 => self.produce(),
            165..178 => self.now += self.rng.i64(0..80),
            178..184 => self.write_dead_letters(group)?,
            184..191 => self.initialize(group),
            191..195 => self.fail_over(),
            195..197 => self.outdated[self.rng.usize(..2)] = self.leader.logs.clone(),
            _ => self.rare_fault(group),
        }
        self.confirm();
        match self.summary(group) {
            Some(summary) => self.checker(group).check_start(summary.start.0),
            None => Ok(()),
        }
    }

    fn rare_fault(&mut self, group: usize) {
        let logs = &mut self.leader.logs;
        let offset = self.rng.u64(logs.log_start.0..=logs.records.len() as u64);
        match self.rng.u8(..8) {
            0 => self.target_epochs[group] += 1,
            1 => logs.log_start = Offset(offset),
            2..4 => {
                // A power loss with write.caching loses records, but no committed share state.
                let base = logs.records.get(offset as usize).map(|it| it.batch.start);
                if let Some(Offset(end)) = base.filter(|it| *it >= logs.log_start) {
                    logs.records.truncate(end as usize);
                    self.checkers
                        .values_mut()
                        .for_each(|it| it.records_lost(end));
                }
                self.fail_over();
                self.replaced = None;
            }
            4..6 => {
                // In an unclean election, either log may be the outdated one.
                let mut elected = self.outdated[self.rng.usize(..2)].clone();
                if self.rng.bool() {
                    (elected.entries, elected.first_entry) =
                        (logs.entries.clone(), logs.first_entry);
                }
                if elected.log_start == logs.log_start {
                    self.checkers.values_mut().for_each(Checker::state_lost);
                    self.elect(elected);
                    self.replaced = None;
                }
            }
            // The outcome of a write is unknown, so it is repeated.
            _ => self.append(),
        }
    }

    /// Elects any replica of the ISR. The old leader itself returns without its unflushed entries.
    fn fail_over(&mut self) {
        let mut logs = self.leader.logs.clone();
        logs.entries
            .truncate(self.leader.durable[self.rng.usize(..3)]);
        self.elect(logs);
    }

    fn elect(&mut self, logs: Replica) {
        let mut state = ShareState::new(self.limits);
        for entry in &logs.entries[logs.first_entry..] {
            state.replay(entry).unwrap();
        }
        let (epoch, durable) = (self.leader.epoch + 1, [logs.entries.len(); 3]);
        let leader = Leader {
            epoch,
            logs,
            state,
            durable,
            ..Leader::default()
        };
        self.replaced = Some(std::mem::replace(&mut self.leader, leader));
        // Producers do not wait for the load.
        (0..self.rng.u8(..3)).for_each(|_| self.produce());
        let (logs, mut epochs) = (&self.leader.logs, LeaderEpochs::default());
        for record in &logs.records {
            epochs.assign(LeaderEpoch(record.epoch), record.batch.start);
        }
        epochs.truncate_start(logs.log_start);
        let log = LogView {
            epochs: &epochs,
            leader_epoch: LeaderEpoch(epoch),
            start: logs.log_start,
            end: self.end(),
        };
        self.leader.state.become_leader(&log);
    }

    fn produce(&mut self) {
        let (batch, is_hole) = (
            self.end()..self.end().plus(self.rng.u64(1..8)),
            self.rng.u8(..8) == 0,
        );
        for _ in batch.start.0..batch.end.0 {
            self.next_id += 1;
            let record = Record {
                id: self.next_id,
                epoch: self.leader.epoch,
                batch: batch.clone(),
                is_hole,
            };
            self.leader.logs.records.push(record);
        }
    }

    /// Delivers the coordinator's current request, or a delayed one.
    fn initialize(&mut self, group: usize) {
        let (epoch, end) = (
            self.target_epochs[group] - self.rng.u64(..4) / 3,
            self.end(),
        );
        let start = (!epoch.is_multiple_of(4)).then_some(Offset::ZERO);
        let _ = self
            .leader
            .state
            .reset(GROUPS[group], StateEpoch(epoch), start, end);
    }

    fn append(&mut self) {
        let entries = self.leader.write.iter().flat_map(|it| &it.entries);
        self.leader
            .logs
            .entries
            .extend(entries.map(|it| it[..].into()));
    }

    fn replicate(&mut self) {
        let end = self.leader.logs.entries.len();
        if let Some(write) = self.leader.state.take_write(Offset(end as u64)) {
            self.leader.write = Some(write);
            return self.append();
        }
        let leader = &mut self.leader;
        for durable in &mut leader.durable {
            *durable = end.min(*durable + self.rng.usize(..12));
        }
        if let Some(write) = leader.write.take_if(|_| leader.durable == [end; 3]) {
            leader.state.write_committed();
            if let Some(start) = write.log_start.filter(|_| self.rng.u8(..4) > 0) {
                leader.logs.first_entry = start.0 as usize;
            }
        }
    }

    fn confirm(&mut self) {
        let Leader {
            responses,
            state,
            epoch,
            ..
        } = &mut self.leader;
        for it in responses.extract_if(.., |it| state.is_committed(it.write)) {
            self.checkers
                .get_mut(&it.checker)
                .unwrap()
                .record_confirmation(*epoch, &it.guarantees, it.start);
        }
    }

    fn consume(&mut self, group: usize) -> CheckResult {
        let session = self.rng.u64(..4);
        let holder = Holder {
            session,
            member: ["a", "a", "b", "c"][session as usize].into(),
        };
        match self.rng.u8(..20) {
            0..7 => self.fetch(group, &holder),
            7 => {
                self.update(group, |it, context| it.release(&holder, context));
                let epoch = self.leader.epoch;
                self.checker(group).session_ended(epoch, &holder);
                Ok(())
            }
            _ if self.leader.delivered.is_empty() => Ok(()),
            _ => {
                let delivered = &mut self.leader.delivered;
                let (group, holder, acquired) =
                    delivered.swap_remove(self.rng.usize(..delivered.len()));
                let start = Offset(self.rng.u64(acquired.start.0..acquired.end.0));
                let kind =
                    [Accept, Accept, Accept, Release, Release, Reject, Renew][self.rng.usize(..7)];
                let rest = acquired.start..if kind == Renew { acquired.end } else { start };
                delivered.extend((!rest.is_empty()).then(|| (group, holder.clone(), rest)));
                self.acknowledge(group, &holder, start..acquired.end, kind)
            }
        }
    }

    fn fetch(&mut self, group: usize, holder: &Holder) -> CheckResult {
        let (fetch, end) = (self.rng.u64(..), self.end());
        let request = AcquireRequest {
            holder: holder.clone(),
            fetch,
            max_records: self.rng.u32(1..12),
            mode: [AcquireMode::WholeBatches, AcquireMode::RecordLimit][self.rng.usize(..2)],
            batch_size: self.rng.u32(..6),
            sessions: self.rng.usize(1..4),
            is_first: self.rng.u8(..4) > 0,
        };
        let (mut acquisition, mut from) = (Acquisition::new(request, &self.settings), Offset::ZERO);
        while acquisition.remaining() > 0
            && let Some(Some(next)) = self.update(group, |it, context| {
                it.next_available(from..end, &context.settings)
            })
        {
            let Record { batch, is_hole, .. } = self.record(next.0).clone();
            from = batch.end;
            self.update(group, |it, context| match is_hole {
                true => it.skip(batch) > 0,
                false => it.acquire(&mut acquisition, batch, context).is_some(),
            });
        }
        if self.rng.u8(..8) == 0 {
            self.update(group, |it, _| it.undo_acquisitions(holder, fetch));
            return Ok(());
        }
        for AcquiredRange {
            offsets,
            delivery_count,
        } in acquisition.into_ranges()
        {
            require(
                offsets.start >= self.leader.logs.log_start,
                "a deleted record was delivered",
            )?;
            for offset in offsets.start.0..offsets.end.0 {
                let (at, id) = (self.observation_time(), self.record(offset).id);
                self.checker(group)
                    .record_delivery(at, id, holder, delivery_count)?;
            }
            self.leader.delivered.push((group, holder.clone(), offsets));
        }
        Ok(())
    }

    fn acknowledge(
        &mut self,
        group: usize,
        holder: &Holder,
        offsets: Range<Offset>,
        kind: AcknowledgeType,
    ) -> CheckResult {
        let Some(Summary { start, .. }) = self.summary(group) else {
            return Ok(());
        };
        let first = offsets.start.max(start).max(self.leader.logs.log_start);
        let ids: Vec<_> = (first.0..offsets.end.0)
            .map(|it| self.record(it).id)
            .collect();
        let (at, list) = (self.observation_time(), [Acknowledgement { offsets, kind }]);
        let result = self.update(group, |it, context| {
            it.acknowledge(&holder.member, &list, context)
        });
        let checker = self.checker(group);
        let holds_locks = ids
            .iter()
            .all(|id| checker.holds_lock(at, *id, &holder.member));
        require(
            result.unwrap().is_ok() == holds_locks,
            "(a) exactly the holder may acknowledge",
        )?;
        if holds_locks {
            let response = Response {
                guarantees: ids
                    .iter()
                    .map(|id| (*id, checker.record_acknowledgement(at, *id, kind)))
                    .collect(),
                start: self.summary(group).unwrap().start.0,
                write: self.leader.state.barrier(),
                checker: (group, self.leader.state.epoch(GROUPS[group]).unwrap()),
            };
            self.leader.responses.push(response);
        }
        Ok(())
    }

    fn write_dead_letters(&mut self, group: usize) -> CheckResult {
        if let Some(Some(DeadRange { offsets, .. })) =
            self.update(group, |it, _| it.archiving().next())
            && self.leader.state.is_committed(self.leader.state.barrier())
        {
            for offset in offsets.start.max(self.leader.logs.log_start).0..offsets.end.0 {
                let id = self.record(offset).id;
                self.checker(group).record_dead_letter(id)?;
            }
            self.update(group, |it, _| it.mark_archived(offsets));
        }
        Ok(())
    }

    /// Consumes everything without faults, and checks that no record was lost.
    fn drain(&mut self, group: usize) -> CheckResult {
        self.target_epochs[group] += u64::from(self.target_epochs[group].is_multiple_of(4));
        let holder = Holder {
            session: 9,
            member: "z".into(),
        };
        let mut rounds = 0..2000;
        while self.summary(group).is_none_or(|it| it.lag() > 0) {
            require(rounds.next().is_some(), "(c) the lag does not reach 0")?;
            self.now += 50;
            self.initialize(group);
            self.leader.delivered.clear();
            self.fetch(group, &holder)?;
            while let Some((_, _, offsets)) = self.leader.delivered.pop() {
                self.acknowledge(group, &holder, offsets, Accept)?;
            }
            self.replicate();
            self.write_dead_letters(group)?;
        }
        let records = self.leader.logs.records[self.leader.logs.log_start.0 as usize..].to_vec();
        let checker = self.checker(group);
        records
            .iter()
            .filter(|it| !it.is_hole)
            .try_for_each(|it| checker.check_finished(it.id))
    }

    fn update<T>(
        &mut self,
        group: usize,
        operation: impl FnOnce(&mut SharePartition, &Context) -> T,
    ) -> Option<T> {
        let context = Context {
            settings: self.settings,
            monotonic: Timestamp(self.now + 7919 * i64::from(self.leader.epoch)),
            wall: Timestamp(self.now),
            random: self.rng.u64(..),
        };
        self.leader.state.update(&GROUPS[group].into(), |it| {
            it.advance_log_start(self.leader.logs.log_start);
            it.tick(&context);
            operation(it, &context)
        })
    }

    fn summary(&mut self, group: usize) -> Option<Summary> {
        let end = self.end();
        self.update(group, |it, _| it.summary(end))
    }

    fn checker(&mut self, group: usize) -> &mut Checker {
        let epoch = self.leader.state.epoch(GROUPS[group]).unwrap_or_default();
        self.checkers
            .entry((group, epoch))
            .or_insert_with(|| Checker::new(self.settings))
    }

    fn observation_time(&self) -> ObservationTime {
        ObservationTime {
            epoch: self.leader.epoch,
            now: self.now,
        }
    }

    fn record(&self, offset: u64) -> &Record {
        &self.leader.logs.records[offset as usize]
    }

    fn end(&self) -> Offset {
        Offset(self.leader.logs.records.len() as u64)
    }
}

/// Runs a history, and returns its share log.
fn run(seed: u64) -> Result<Vec<Arc<[u8]>>, &'static str> {
    let mut world = World::new(seed);
    (0..STEPS).try_for_each(|_| world.step())?;
    (0..GROUPS.len()).try_for_each(|group| world.drain(group))?;
    Ok(world.leader.logs.entries)
}

#[test]
fn histories_keep_every_rule() {
    let count = std::env::var("MILLRACE_QUEUE_HISTORIES").map_or(1000, |it| it.parse().unwrap());
    for seed in 0..count {
        assert_eq!(run(seed).err(), None, "seed {seed}");
    }
}

#[test]
fn a_seed_reproduces_its_history() {
    assert_eq!(run(1).unwrap(), run(1).unwrap());
    assert_ne!(run(1).unwrap(), run(2).unwrap());
}

#[cfg(debug_assertions)]
#[test]
fn every_planted_fault_is_caught() {
    for fault in planted::Planted::ALL {
        planted::plant(Some(*fault));
        let caught = (0..1000).find_map(|seed| Some((seed, run(seed).err()?)));
        println!("{fault:?}: {caught:?}");
        assert!(caught.is_some(), "{fault:?}");
    }
}
