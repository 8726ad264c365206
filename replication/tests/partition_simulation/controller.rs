//! An independent controller of one partition. It registers and fences brokers, changes the ISR by
//! compare-and-set, tracks eligible leader replicas (KIP-966) and elects leaders. It never fails,
//! but its messages may be delayed or lost.

use std::collections::{BTreeMap, BTreeSet};

use millrace_model::{BrokerEpoch, BrokerId, ErrorCode, LeaderEpoch, PartitionEpoch};
use millrace_replication::partition::{
    AlterResponse, Assignment, BrokerStatus, InSyncState, Proposal,
};

/// The session timeout, after which a silent broker is fenced.
pub(crate) const SESSION_MS: i64 = 400;

#[derive(Clone, Debug, Default)]
struct Broker {
    /// The process incarnation that registered.
    incarnation: u64,
    broker_epoch: u64,
    registered_at: u64,
    fenced: bool,
    last_seen: i64,
}

/// The metadata that is sent to brokers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Image {
    pub(crate) version: u64,
    pub(crate) assignment: Assignment,
    pub(crate) broker_statuses: BTreeMap<BrokerId, BrokerStatus>,
}

#[derive(Debug)]
pub(crate) struct Controller {
    pub(crate) version: u64,
    brokers: Vec<Broker>,
    last_broker_epoch: u64,
    pub(crate) in_sync: BTreeSet<u32>,
    pub(crate) eligible: BTreeSet<u32>,
    last_leader: Option<u32>,
    pub(crate) leader: Option<u32>,
    pub(crate) leader_epoch: u32,
    pub(crate) partition_epoch: u32,
    pub(crate) min_in_sync: usize,
}

impl Controller {
    /// Creates a partition with all brokers in the ISR and none registered yet.
    pub(crate) fn new(brokers: u32, min_in_sync: u32) -> Self {
        let broker = Broker {
            fenced: true,
            ..Broker::default()
        };
        Self {
            version: 1,
            brokers: vec![broker; brokers as usize],
            last_broker_epoch: 0,
            in_sync: (0..brokers).collect(),
            eligible: BTreeSet::new(),
            last_leader: None,
            leader: None,
            leader_epoch: 0,
            partition_epoch: 0,
            min_in_sync: min_in_sync.min(brokers) as usize,
        }
    }

    pub(crate) fn image(&self) -> Image {
        let brokers = |set: &BTreeSet<u32>| set.iter().copied().map(BrokerId).collect();
        let all_brokers: BTreeSet<u32> = (0..).take(self.brokers.len()).collect();
        let status_of = |broker: &Broker| BrokerStatus {
            broker_epoch: BrokerEpoch(broker.broker_epoch),
            eligible: !broker.fenced,
            has_disk_fault: false,
        };
        Image {
            version: self.version,
            assignment: Assignment {
                leader: self.leader.map(BrokerId),
                leader_epoch: LeaderEpoch(self.leader_epoch),
                partition_epoch: PartitionEpoch(self.partition_epoch),
                replicas: brokers(&all_brokers),
                in_sync: brokers(&self.in_sync),
            },
            broker_statuses: (0..)
                .map(BrokerId)
                .zip(self.brokers.iter().map(status_of))
                .collect(),
        }
    }

    /// Registers a broker incarnation and returns its broker epoch. Late registrations of earlier
    /// incarnations are ignored.
    pub(crate) fn register(
        &mut self,
        id: u32,
        incarnation: u64,
        clean: bool,
        now: i64,
    ) -> Option<u64> {
        let registered_incarnation = self.brokers[id as usize].incarnation;
        if incarnation > registered_incarnation {
            // The first start cannot have lost data.
            let first = self.brokers[id as usize].incarnation == 0;
            self.fence(id);
            if !clean && !first {
                self.remove_from_isr(id);
                self.eligible.remove(&id);
            }
            self.last_broker_epoch += 1;
            self.version += 1;
            self.brokers[id as usize] = Broker {
                incarnation,
                broker_epoch: self.last_broker_epoch,
                registered_at: self.version,
                fenced: true,
                last_seen: now,
            };
        }
        (incarnation >= registered_incarnation).then(|| self.brokers[id as usize].broker_epoch)
    }

    /// Handles a heartbeat, which reports the broker's metadata progress.
    pub(crate) fn heartbeat(&mut self, id: u32, broker_epoch: u64, seen_version: u64, now: i64) {
        let broker = &mut self.brokers[id as usize];
        if broker.broker_epoch != broker_epoch {
            return;
        }
        broker.last_seen = now;
        if broker.fenced && seen_version >= broker.registered_at {
            broker.fenced = false;
            self.version += 1;
            if self.leader.is_none() {
                self.elect();
            }
        }
    }

    /// Fences silent brokers.
    pub(crate) fn tick(&mut self, now: i64) {
        for id in 0..u32::try_from(self.brokers.len()).unwrap() {
            let broker = &self.brokers[id as usize];
            if !broker.fenced && now - broker.last_seen > SESSION_MS {
                self.fence(id);
            }
        }
    }

    /// Moves the leadership to another member, if there is one.
    pub(crate) fn move_leader(&mut self) -> bool {
        let others = self.in_sync.iter().copied();
        let next = others
            .filter(|id| Some(*id) != self.leader && !self.brokers[*id as usize].fenced)
            .max_by_key(|id| (id + self.leader_epoch) % 7);
        if next.is_some() {
            self.set_leader(next);
        }
        next.is_some()
    }

    pub(crate) fn alter(
        &mut self,
        from: u32,
        broker_epoch: u64,
        proposal: &Proposal,
    ) -> AlterResponse {
        match self.check(from, broker_epoch, proposal) {
            Err(code) => AlterResponse::from_error(code),
            Ok(()) => {
                let set: BTreeSet<u32> = proposal.in_sync.keys().map(|id| id.0).collect();
                let removed = self.in_sync.difference(&set).copied().collect();
                self.set_in_sync(set, removed);
                let image = self.image();
                AlterResponse::Committed(InSyncState {
                    in_sync: image.assignment.in_sync,
                    partition_epoch: image.assignment.partition_epoch,
                })
            }
        }
    }

    fn check(&self, from: u32, broker_epoch: u64, proposal: &Proposal) -> Result<(), ErrorCode> {
        if self.brokers[from as usize].broker_epoch != broker_epoch {
            return Err(ErrorCode::StaleBrokerEpoch);
        }
        if self.leader != Some(from) || self.leader_epoch != proposal.leader_epoch.0 {
            return Err(ErrorCode::FencedLeaderEpoch);
        }
        if self.partition_epoch != proposal.partition_epoch.0 {
            return Err(ErrorCode::InvalidUpdateVersion);
        }
        if !proposal.in_sync.contains_key(&BrokerId(from)) {
            return Err(ErrorCode::InvalidRequest);
        }
        for (id, broker_epoch) in &proposal.in_sync {
            let broker = &self.brokers[id.0 as usize];
            if broker.fenced || broker.broker_epoch != broker_epoch.0 {
                return Err(ErrorCode::IneligibleReplica);
            }
        }
        Ok(())
    }

    fn fence(&mut self, id: u32) {
        let broker = &mut self.brokers[id as usize];
        if broker.fenced {
            return;
        }
        broker.fenced = true;
        self.version += 1;
        self.remove_from_isr(id);
    }

    /// Removes a broker from the ISR and from the leadership.
    fn remove_from_isr(&mut self, id: u32) {
        if self.in_sync.contains(&id) {
            let mut remaining = self.in_sync.clone();
            remaining.remove(&id);
            if remaining.is_empty() {
                self.last_leader = Some(id);
            }
            self.set_in_sync(remaining, BTreeSet::from([id]));
        }
        if self.leader == Some(id) {
            self.elect();
        }
    }

    fn set_in_sync(&mut self, set: BTreeSet<u32>, removed: BTreeSet<u32>) {
        if set.len() >= self.min_in_sync {
            self.eligible.clear();
        } else {
            self.eligible.extend(removed);
        }
        self.eligible.retain(|id| !set.contains(id));
        self.in_sync = set;
        self.partition_epoch += 1;
        self.version += 1;
    }

    fn elect(&mut self) {
        let alive = |id: &u32| !self.brokers[*id as usize].fenced;
        let member = self.in_sync.iter().copied().find(alive);
        let eligible = self.eligible.iter().copied().find(alive);
        let eligible = eligible.filter(|_| self.in_sync.is_empty());
        let last = self.last_leader.filter(alive);
        let last = last.filter(|_| self.in_sync.is_empty() && self.eligible.is_empty());
        let leader = member.or(eligible).or(last);
        if leader != self.leader {
            self.set_leader(leader);
        }
    }

    fn set_leader(&mut self, leader: Option<u32>) {
        self.leader = leader;
        self.leader_epoch += 1;
        self.partition_epoch += 1;
        self.version += 1;
        if let Some(id) = leader
            && !self.in_sync.contains(&id)
        {
            let set = BTreeSet::from([id]);
            self.set_in_sync(set, BTreeSet::new());
        }
    }
}
