//! The ledger of the records that the crash test's writers sent, and their acknowledged offsets.
//!
//! A *lane* is one writer's stream into one partition. Its records are numbered consecutively
//! from 0. Each value starts with the lane and the number, so a record that is read back identifies
//! itself.

use std::hash::{DefaultHasher, Hasher as _};

use millrace_model::Offset;

/// Length of the lane and number at the start of a value.
pub const RECORD_ID_LEN: usize = 12;

/// Maximum value length, chosen to produce both small and large batches and several segments.
pub const MAX_VALUE_LEN: usize = 4_000;

/// Identifies a record by its lane and its number in that lane.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RecordId {
    /// Index of the lane in the ledger.
    pub lane: u32,
    /// Number in the lane, from 0.
    pub number: u64,
}

impl RecordId {
    /// Returns a value that consists of this ID followed by `noise`.
    #[must_use]
    pub fn value(self, noise: &[u8]) -> Vec<u8> {
        let mut value = Vec::with_capacity(RECORD_ID_LEN + noise.len());
        value.extend_from_slice(&self.lane.to_le_bytes());
        value.extend_from_slice(&self.number.to_le_bytes());
        value.extend_from_slice(noise);
        value
    }

    /// Parses the ID at the start of `value`.
    #[must_use]
    pub fn from_value(value: &[u8]) -> Option<Self> {
        let (lane, rest) = value.split_first_chunk()?;
        let (number, _) = rest.split_first_chunk()?;
        Some(Self {
            lane: u32::from_le_bytes(*lane),
            number: u64::from_le_bytes(*number),
        })
    }
}

/// Returns the hash of a value that the ledger stores.
#[must_use]
pub fn fingerprint(value: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(value);
    hasher.finish()
}

/// A record that a writer handed to its producer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SentRecord {
    /// The [`fingerprint`] of the value.
    pub fingerprint: u64,
    /// The acknowledgement, if any.
    pub ack: Ack,
}

/// The acknowledgement of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ack {
    /// Not acknowledged so far.
    Pending,
    /// Stored at this offset.
    At(Offset),
    /// Stored at an unknown offset. This happens for a duplicate batch that is older than those
    /// whose offsets the broker remembers.
    UnknownOffset,
}

/// One writer's stream into one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lane {
    /// Index of the partition in the test.
    pub partition: usize,
    /// The lane's records, indexed by number.
    pub sent: Vec<SentRecord>,
}

/// All lanes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ledger {
    /// The lanes, indexed by [`RecordId::lane`].
    pub lanes: Vec<Lane>,
    acknowledged: u64,
}

impl Ledger {
    /// Adds an empty lane into this partition and returns its index.
    ///
    /// # Panics
    /// If there are more than 2^32 lanes.
    pub fn open_lane(&mut self, partition: usize) -> u32 {
        self.lanes.push(Lane {
            partition,
            sent: Vec::new(),
        });
        u32::try_from(self.lanes.len() - 1).expect("a test has few lanes")
    }

    /// Returns the ID of a lane's next record.
    #[must_use]
    pub fn next_id(&self, lane: u32) -> RecordId {
        RecordId {
            lane,
            number: self.lanes[lane as usize].sent.len() as u64,
        }
    }

    /// Records a record as sent, before it is handed to the producer.
    ///
    /// # Panics
    /// If `id` is not the lane's next ID.
    pub fn record_send(&mut self, id: RecordId, value: &[u8]) {
        assert_eq!(id, self.next_id(id.lane), "records are entered in order");
        let record = SentRecord {
            fingerprint: fingerprint(value),
            ack: Ack::Pending,
        };
        self.lanes[id.lane as usize].sent.push(record);
    }

    /// Records an acknowledgement.
    ///
    /// # Panics
    /// If the record was never sent.
    pub fn record_ack(&mut self, id: RecordId, at: Option<Offset>) {
        self.record_mut(id).ack = at.map_or(Ack::UnknownOffset, Ack::At);
        self.acknowledged += 1;
    }

    /// Returns the number of acknowledgements across all lanes.
    #[must_use]
    pub fn acknowledged(&self) -> u64 {
        self.acknowledged
    }

    /// Returns, for each lane with unacknowledged records, the first such record and their count.
    pub fn unacknowledged(&self) -> impl Iterator<Item = (RecordId, usize)> {
        (0..)
            .zip(&self.lanes)
            .filter_map(|(lane, Lane { sent, .. })| {
                let is_pending = |record: &&SentRecord| record.ack == Ack::Pending;
                let first = sent.iter().position(|record| is_pending(&record))?;
                let id = RecordId {
                    lane,
                    number: first as u64,
                };
                Some((id, sent.iter().filter(is_pending).count()))
            })
    }

    /// Returns the ledger entry of a record.
    #[must_use]
    pub fn record(&self, id: RecordId) -> Option<&SentRecord> {
        self.lanes
            .get(id.lane as usize)?
            .sent
            .get(usize::try_from(id.number).ok()?)
    }

    fn record_mut(&mut self, id: RecordId) -> &mut SentRecord {
        let number = usize::try_from(id.number).expect("numbers count records in memory");
        &mut self.lanes[id.lane as usize].sent[number]
    }
}
