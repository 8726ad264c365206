//! The streams between the replicas of two brokers: one from each follower to each leader, made when there is
//! something to say. What is said on one arrives in order, or the stream breaks and both ends learn it.
//!
//! It goes as the bytes that the engine would send, cut anywhere.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use bytes::{Bytes, BytesMut};
use millrace_engine::replica_messages::{
    follower_message, follower_record, leader_message, leader_said, watermark, wire_mark,
};
use millrace_model::{BrokerEpoch, BrokerId, ErrorCode, LogId};
use millrace_replication::partition::{FollowerMessage, LeaderMessage, SessionId, Watermark};
use millrace_wire::{
    ChunkQueue, DecodeError, FollowerRecord, LeaderRecord, LeaderSaid, Record, RecordReader,
};

use super::broker::Broker;
use super::faults::Fault;
use super::world::World;
use crate::sim::trace::Violation;

/// One stream; a later one between the same two has a higher number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct StreamId {
    follower: BrokerId,
    leader: BrokerId,
    number: u64,
}

/// What arrives on a stream. The follower's uptime is said when a stream is opened, not in its records.
enum Said {
    /// A record of the follower.
    Follower(BrokerEpoch, Bytes),
    /// A record of the leader, and what follows it.
    Leader(BrokerEpoch, Bytes),
    /// The stream is lost.
    Lost,
}

/// The streams that are whole.
#[derive(Default)]
pub(super) struct Streams {
    whole: RefCell<BTreeMap<(BrokerId, BrokerId), u64>>,
    last: RefCell<u64>,
}

impl Streams {
    fn is_whole(&self, stream: StreamId) -> bool {
        let key = (stream.follower, stream.leader);
        self.whole.borrow().get(&key) == Some(&stream.number)
    }

    /// The stream between the two, made if need be.
    fn between(&self, follower: BrokerId, leader: BrokerId) -> StreamId {
        let mut last = self.last.borrow_mut();
        let mut whole = self.whole.borrow_mut();
        let number = *whole.entry((follower, leader)).or_insert_with(|| {
            *last += 1;
            *last
        });
        StreamId {
            follower,
            leader,
            number,
        }
    }

    fn of(&self, broker: BrokerId) -> Vec<StreamId> {
        let whole = self.whole.borrow();
        let ends = whole
            .iter()
            .filter(|((follower, leader), _)| *follower == broker || *leader == broker);
        ends.map(|(&(follower, leader), &number)| StreamId {
            follower,
            leader,
            number,
        })
        .collect()
    }
}

impl Broker {
    /// The stream on which this broker follows another.
    pub(super) fn stream_to(&self, leader: BrokerId) -> StreamId {
        self.world().streams.between(self.id(), leader)
    }

    pub(super) fn say_as_follower(
        &self,
        (to, stream): (BrokerId, StreamId),
        log: LogId,
        message: FollowerMessage,
    ) {
        let broker_epoch = message.session().broker_epoch;
        let record = bytes_of(&follower_record(log, message), &[]);
        let said = Said::Follower(broker_epoch, record);
        self.world().say((self.id(), to), stream, said);
    }

    pub(super) fn say_as_leader(
        &self,
        to: (BrokerId, StreamId),
        log: LogId,
        session: SessionId,
        message: &LeaderMessage,
    ) {
        let said = leader_said(message).expect("frames are sent by `send_frames`");
        self.say_record(to, log, session, (said, &[]));
    }

    pub(super) fn send_frames(
        &self,
        to: (BrokerId, StreamId),
        log: LogId,
        session: SessionId,
        (frames, watermark): (&[u8], Watermark),
    ) {
        let said = LeaderSaid::Frames {
            len: u32::try_from(frames.len()).expect("a run is far below 4 GiB"),
            mark: wire_mark(watermark),
        };
        self.say_record(to, log, session, (said, frames));
    }

    fn say_record(
        &self,
        (to, stream): (BrokerId, StreamId),
        log: LogId,
        session: SessionId,
        (said, frames): (LeaderSaid, &[u8]),
    ) {
        let record = LeaderRecord {
            log,
            session: session.number,
            said,
        };
        let said = Said::Leader(session.broker_epoch, bytes_of(&record, frames));
        self.world().say((self.id(), to), stream, said);
    }

    /// Something has come on a stream.
    fn hear_stream(self: &Rc<Self>, from: (BrokerId, StreamId), said: Said) {
        let heard = match said {
            Said::Follower(broker_epoch, bytes) => FollowerRecord::from_bytes(&bytes)
                .map(|record| self.hear_follower(from, broker_epoch, &record))
                .map_err(not_understood),
            Said::Leader(broker_epoch, bytes) => self.hear_leader(from, broker_epoch, bytes),
            Said::Lost => {
                for partition in self.open_partitions() {
                    partition.stream_lost(from.1);
                }
                Ok(())
            }
        };
        self.world().note(heard);
    }

    fn hear_follower(
        self: &Rc<Self>,
        from: (BrokerId, StreamId),
        broker_epoch: BrokerEpoch,
        record: &FollowerRecord,
    ) {
        let message = follower_message(broker_epoch, record);
        match self.open_partition(record.log) {
            Some(partition) => partition.hear_follower(from, message),
            None => {
                let refused = LeaderMessage::Refused(ErrorCode::NotLeaderOrFollower);
                self.say_as_leader(from, record.log, message.session(), &refused);
            }
        }
    }

    fn hear_leader(
        self: &Rc<Self>,
        from: (BrokerId, StreamId),
        broker_epoch: BrokerEpoch,
        mut bytes: Bytes,
    ) -> Result<(), Violation> {
        let cut = self.world().below(bytes.len() as u64);
        let first = bytes.split_to(usize::try_from(cut).unwrap_or(0));
        let mut reader = RecordReader::new(ChunkQueue::default());
        reader.push(first);
        reader.push(bytes);
        let record: Option<LeaderRecord> = reader.next_record().map_err(not_understood)?;
        let LeaderRecord { log, session, said } = record.expect("a record is said as a whole");
        let session = SessionId {
            broker_epoch,
            number: session,
        };
        let Some(partition) = self.open_partition(log) else {
            return Ok(());
        };
        if let LeaderSaid::Frames { len, mark } = said {
            let run = reader.take_run(len as usize);
            let run = run.expect("frames are sent with their record");
            return partition.store(from, session, (run, watermark(mark)));
        }
        if let Some(message) = leader_message(said) {
            partition.hear_leader(from, session, message);
        }
        Ok(())
    }
}

fn bytes_of(record: &impl Record, frames: &[u8]) -> Bytes {
    let mut bytes = BytesMut::new();
    record.put(&mut bytes);
    bytes.extend_from_slice(frames);
    bytes.freeze()
}

fn not_understood(error: DecodeError) -> Violation {
    Violation(format!("a replica's record is not understood: {error}"))
}

impl World {
    fn say(self: &Rc<Self>, (from, to): (BrokerId, BrokerId), stream: StreamId, said: Said) {
        if !self.streams.is_whole(stream) {
            // Whoever says this learns it soon, if it has not been told yet.
            return;
        }
        let Some(at) = self.network.stream(from.0, to.0, self.clock.now()) else {
            return self.break_stream(stream);
        };
        let world = Rc::clone(self);
        self.clock.call_at(at, move || {
            if !world.streams.is_whole(stream) {
                return;
            }
            match world.running(to) {
                Some(broker) if world.network.passes(from.0, to.0) => {
                    broker.arrive(move |broker| broker.hear_stream((from, stream), said));
                }
                _ => world.break_stream(stream),
            }
        });
    }

    /// All streams of a broker break.
    pub(super) fn break_streams(self: &Rc<Self>, broker: BrokerId) {
        for stream in self.streams.of(broker) {
            self.break_stream(stream);
        }
    }

    fn break_stream(self: &Rc<Self>, stream: StreamId) {
        if !self.streams.is_whole(stream) {
            return;
        }
        let key = (stream.follower, stream.leader);
        self.streams.whole.borrow_mut().remove(&key);
        self.count(Fault::LostStream);
        for end in [stream.follower, stream.leader] {
            let at = self.clock.now() + self.between(10, 300);
            let world = Rc::clone(self);
            self.clock.call_at(at, move || {
                if let Some(broker) = world.running(end) {
                    broker.arrive(move |broker| broker.hear_stream((end, stream), Said::Lost));
                }
            });
        }
    }
}
