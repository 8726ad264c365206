//! A simulated broker: its log, its replica and its pending requests.

use millrace_model::{BrokerEpoch, BrokerId, Timestamp};
use millrace_replication::partition::{Acks, Replica, ReplicaSettings, SessionId};

use super::log::{Record, SimLog};

/// A produced batch that has no result yet.
#[derive(Clone, Debug)]
pub(crate) struct PendingBatch {
    pub(crate) base: u64,
    pub(crate) records: Vec<Record>,
    pub(crate) acks: Acks,
}

#[derive(Debug)]
pub(crate) struct Node {
    pub(crate) id: u32,
    pub(crate) log: SimLog,
    /// The process incarnation. Events of earlier incarnations are dropped.
    pub(crate) incarnation: u64,
    pub(crate) is_up: bool,
    /// Whether the last shutdown was clean.
    pub(crate) clean: bool,
    pub(crate) paused_until: i64,
    /// The offset of the broker's clock from simulated time.
    pub(crate) skew_ms: i64,
    /// The broker epoch, once registered.
    pub(crate) broker_epoch: Option<u64>,
    pub(crate) seen_version: u64,
    pub(crate) replica: Option<Replica>,
    pub(crate) waiting: Vec<PendingBatch>,
    /// The end offset and number of the write in flight.
    pub(crate) writing: Option<(u64, u64)>,
    pub(crate) disk_ms: i64,
    pub(crate) disk_full_until: i64,
    /// The time of the next tick.
    pub(crate) tick_at: Option<i64>,
    /// As a follower: its last session.
    pub(crate) session: Option<SessionId>,
    /// As a leader: the last session seen of each broker.
    pub(crate) sessions: Vec<Option<SessionId>>,
    /// The last epoch in which this incarnation was leader.
    pub(crate) last_led_epoch: Option<u32>,
}

impl Node {
    pub(crate) fn new(id: u32, brokers: u32, skew_ms: i64) -> Self {
        Self {
            id,
            log: SimLog::default(),
            incarnation: 1,
            is_up: true,
            clean: false,
            paused_until: 0,
            skew_ms,
            broker_epoch: None,
            seen_version: 0,
            replica: None,
            waiting: Vec::new(),
            writing: None,
            disk_ms: 2,
            disk_full_until: 0,
            tick_at: None,
            session: None,
            sessions: vec![None; brokers as usize],
            last_led_epoch: None,
        }
    }

    /// Returns the broker's local time.
    pub(crate) fn clock(&self, now: i64) -> Timestamp {
        Timestamp(now + self.skew_ms)
    }

    /// Stops the process. Only the durable part of the log remains.
    pub(crate) fn stop(&mut self, clean: bool, torn: usize) {
        if clean {
            self.log.complete_write(u64::MAX);
        } else {
            self.log.crash(torn);
        }
        self.is_up = false;
        self.clean = clean;
        self.incarnation += 1;
        self.broker_epoch = None;
        self.seen_version = 0;
        self.replica = None;
        self.waiting.clear();
        self.writing = None;
        self.tick_at = None;
        self.session = None;
        self.sessions.fill(None);
        self.last_led_epoch = None;
    }

    /// Starts the replica after registration.
    pub(crate) fn start_replica(
        &mut self,
        broker_epoch: u64,
        seen_version: u64,
        settings: ReplicaSettings,
    ) {
        self.broker_epoch = Some(broker_epoch);
        self.seen_version = seen_version;
        let identity = (BrokerId(self.id), BrokerEpoch(broker_epoch).into());
        self.replica = Some(Replica::new(
            identity.0,
            identity.1,
            self.log.view(),
            settings,
        ));
    }
}
