//! The records of Streams groups in `__consumer_offsets`, in Kafka's format.
//!
//! The fields for static members, warm-up tasks and source patterns are written empty. A record in
//! which they are not empty is malformed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use super::{
    Assignment, CopartitionGroup, CurrentAssignment, Endpoint, InternalTopic, MemberMetadata,
    Subtopology, Task, Topology,
};
use crate::record::{LengthEncoding, MemberState, Reader, Writer};
use crate::{Client, Record, RecordError};

const GROUP_KEY: i16 = 17;
const MEMBER_KEY: i16 = 19;
const TARGET_EPOCH_KEY: i16 = 20;
const TARGET_KEY: i16 = 21;
const CURRENT_KEY: i16 = 22;
const TOPOLOGY_KEY: i16 = 23;

/// The version of all values, which use the compact encoding.
const VERSION: i16 = 0;

/// The tag of the assignment epochs in a list of active tasks.
const EPOCHS_TAG: u32 = 0;

/// A record of a Streams group. A string is a member id, and a value of `None` is a tombstone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StreamsRecord {
    /// The group's metadata.
    Group(Option<GroupMetadata>),
    /// A member's metadata. It precedes the member's other records.
    Member(String, Option<MemberMetadata>),
    /// The group epoch for which the target assignment was computed.
    TargetEpoch(Option<i32>),
    /// A member's target assignment.
    Target(String, Option<Assignment>),
    /// A member's current assignment.
    Current(String, Option<CurrentAssignment>),
    /// The group's topology.
    Topology(Option<Topology>),
}

/// A group's metadata.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GroupMetadata {
    /// The group epoch.
    pub epoch: i32,
    /// A hash of the task counts and the number of standby replicas in this epoch.
    pub tasks_hash: i64,
}

impl StreamsRecord {
    pub(crate) const fn has_kind(kind: i16) -> bool {
        matches!(kind, GROUP_KEY | MEMBER_KEY..=TOPOLOGY_KEY)
    }

    pub(crate) const fn is_tombstone(&self) -> bool {
        matches!(
            self,
            Self::Group(None)
                | Self::Member(_, None)
                | Self::TargetEpoch(None)
                | Self::Target(_, None)
                | Self::Current(_, None)
                | Self::Topology(None)
        )
    }

    pub(crate) fn encode(&self, group: &str) -> Record {
        let (kind, member, value) = match self {
            Self::Group(it) => (GROUP_KEY, None, it.as_ref().map(encode)),
            Self::Member(id, it) => (MEMBER_KEY, Some(id), it.as_ref().map(encode)),
            Self::TargetEpoch(it) => (TARGET_EPOCH_KEY, None, it.as_ref().map(encode)),
            Self::Target(id, it) => (TARGET_KEY, Some(id), it.as_ref().map(encode)),
            Self::Current(id, it) => (CURRENT_KEY, Some(id), it.as_ref().map(encode)),
            Self::Topology(it) => (TOPOLOGY_KEY, None, it.as_ref().map(encode)),
        };
        let mut key = Writer::new(kind, LengthEncoding::Classic);
        key.string(group);
        if let Some(member) = member {
            key.string(member);
        }
        Record {
            key: key.finish(),
            value,
        }
    }

    /// Decodes a record whose key has been read up to and including the group id.
    pub(crate) fn decode(
        kind: i16,
        mut key: Reader<'_>,
        value: Option<(i16, Reader<'_>)>,
    ) -> DecodeResult<Self> {
        let value = match value {
            None => None,
            Some((VERSION, value)) => Some(value.with_encoding(LengthEncoding::Compact)),
            Some((version, _)) => return Err(RecordError::UnknownVersion { kind, version }),
        };
        Ok(match kind {
            GROUP_KEY => Self::Group(decode(value)?),
            MEMBER_KEY => Self::Member(key.string()?, decode(value)?),
            TARGET_EPOCH_KEY => Self::TargetEpoch(decode(value)?),
            TARGET_KEY => Self::Target(key.string()?, decode(value)?),
            CURRENT_KEY => Self::Current(key.string()?, decode(value)?),
            TOPOLOGY_KEY => Self::Topology(decode(value)?),
            _ => return Err(RecordError::UnknownKind(kind)),
        })
    }
}

pub(super) fn encoded_len(topology: &Topology) -> usize {
    encode(topology).len()
}

type DecodeResult<T> = Result<T, RecordError>;

/// A structure of the format. Its fields are followed by tagged fields, which are skipped.
trait Structure: Sized {
    fn write_fields(&self, w: &mut Writer);
    fn read_fields(r: &mut Reader<'_>) -> DecodeResult<Self>;

    fn write(&self, w: &mut Writer) {
        self.write_fields(w);
        w.end();
    }

    fn read(r: &mut Reader<'_>) -> DecodeResult<Self> {
        let value = Self::read_fields(r)?;
        r.end().map(|()| value)
    }
}

fn encode(value: &impl Structure) -> Bytes {
    let mut w = Writer::new(VERSION, LengthEncoding::Compact);
    value.write(&mut w);
    w.finish()
}

fn decode<T: Structure>(mut value: Option<Reader<'_>>) -> DecodeResult<Option<T>> {
    value.as_mut().map(T::read).transpose()
}

fn write_all<T>(w: &mut Writer, items: &[T], write: impl Fn(&T, &mut Writer)) {
    w.count(items.len());
    items.iter().for_each(|it| write(it, w));
}

fn read_empty(r: &mut Reader<'_>) -> DecodeResult<()> {
    r.array_of::<()>(|_| Err(RecordError::Malformed)).map(drop)
}

impl Structure for i32 {
    fn write_fields(&self, w: &mut Writer) {
        w.i32(*self);
    }

    fn read_fields(r: &mut Reader<'_>) -> DecodeResult<Self> {
        r.i32()
    }
}

impl Structure for (String, String) {
    fn write_fields(&self, w: &mut Writer) {
        w.string(&self.0);
        w.string(&self.1);
    }

    fn read_fields(r: &mut Reader<'_>) -> DecodeResult<Self> {
        Ok((r.string()?, r.string()?))
    }
}

impl Structure for GroupMetadata {
    fn write_fields(&self, w: &mut Writer) {
        w.i32(self.epoch);
        w.i64(self.tasks_hash);
    }

    fn read_fields(r: &mut Reader<'_>) -> DecodeResult<Self> {
        Ok(Self {
            epoch: r.i32()?,
            tasks_hash: r.i64()?,
        })
    }
}

impl Structure for Endpoint {
    fn write_fields(&self, w: &mut Writer) {
        w.string(&self.host);
        w.i16(self.port.cast_signed());
    }

    fn read_fields(r: &mut Reader<'_>) -> DecodeResult<Self> {
        Ok(Self {
            host: r.string()?,
            port: r.i16()?.cast_unsigned(),
        })
    }
}

impl Structure for MemberMetadata {
    fn write_fields(&self, w: &mut Writer) {
        w.nullable_string(None);
        w.nullable_string(self.rack.as_deref());
        w.string(&self.client.id);
        w.string(&self.client.host);
        w.i32(self.rebalance_timeout_ms);
        w.i32(self.topology_epoch);
        w.string(&self.process);
        match &self.endpoint {
            Some(endpoint) => {
                w.i8(1);
                endpoint.write(w);
            }
            None => w.i8(-1),
        }
        write_all(w, &self.tags, Structure::write);
    }

    fn read_fields(r: &mut Reader<'_>) -> DecodeResult<Self> {
        if r.nullable_string()?.is_some() {
            return Err(RecordError::Malformed);
        }
        Ok(Self {
            rack: r.nullable_string()?,
            client: Client {
                id: r.string()?,
                host: r.string()?,
            },
            rebalance_timeout_ms: r.i32()?,
            topology_epoch: r.i32()?,
            process: r.string()?,
            endpoint: (r.i8()? >= 0).then(|| Endpoint::read(r)).transpose()?,
            tags: r.array_of(Structure::read)?,
        })
    }
}

impl Structure for Assignment {
    fn write_fields(&self, w: &mut Writer) {
        write_assignment(w, self, &Epochs::new());
    }

    fn read_fields(r: &mut Reader<'_>) -> DecodeResult<Self> {
        read_assignment(r, &mut Epochs::new())
    }
}

impl Structure for CurrentAssignment {
    fn write_fields(&self, w: &mut Writer) {
        w.i32(self.epoch);
        w.i32(self.previous_epoch);
        w.i8(self.state as i8);
        write_assignment(w, &self.assigned, &self.active_since);
        write_assignment(w, &self.revoking, &self.active_since);
    }

    fn read_fields(r: &mut Reader<'_>) -> DecodeResult<Self> {
        let mut active_since = Epochs::new();
        let current = Self {
            epoch: r.i32()?,
            previous_epoch: r.i32()?,
            state: match r.i8()? {
                1 => MemberState::Stable,
                2 => MemberState::UnrevokedPartitions,
                3 => MemberState::UnreleasedPartitions,
                _ => return Err(RecordError::Malformed),
            },
            assigned: read_assignment(r, &mut active_since)?,
            revoking: read_assignment(r, &mut active_since)?,
            active_since,
        };
        let active = current.assigned.active.union(&current.revoking.active);
        match active.eq(current.active_since.keys()) {
            true => Ok(current),
            false => Err(RecordError::Malformed),
        }
    }
}

impl Structure for Topology {
    fn write_fields(&self, w: &mut Writer) {
        w.i32(self.epoch);
        write_all(w, &self.subtopologies, Structure::write);
    }

    fn read_fields(r: &mut Reader<'_>) -> DecodeResult<Self> {
        Ok(Self {
            epoch: r.i32()?,
            subtopologies: r.array_of(Structure::read)?,
        })
    }
}

impl Structure for Subtopology {
    fn write_fields(&self, w: &mut Writer) {
        w.string(&self.id);
        write_all(w, &self.sources, |it, w| w.string(it));
        w.count(0);
        write_all(w, &self.changelogs, Structure::write);
        write_all(w, &self.repartition_sinks, |it, w| w.string(it));
        write_all(w, &self.repartition_sources, Structure::write);
        write_all(w, &self.copartition_groups, Structure::write);
    }

    fn read_fields(r: &mut Reader<'_>) -> DecodeResult<Self> {
        let (id, sources) = (r.string()?.into(), r.array_of(Reader::string)?);
        read_empty(r)?;
        Ok(Self {
            id,
            sources,
            changelogs: r.array_of(Structure::read)?,
            repartition_sinks: r.array_of(Reader::string)?,
            repartition_sources: r.array_of(Structure::read)?,
            copartition_groups: r.array_of(Structure::read)?,
        })
    }
}

impl Structure for InternalTopic {
    fn write_fields(&self, w: &mut Writer) {
        w.string(&self.name);
        w.i32(self.partitions.cast_signed());
        w.i16(self.replication_factor);
        write_all(w, &self.settings, Structure::write);
    }

    fn read_fields(r: &mut Reader<'_>) -> DecodeResult<Self> {
        Ok(Self {
            name: r.string()?,
            partitions: r.index()?,
            replication_factor: r.i16()?,
            settings: r.array_of(Structure::read)?,
        })
    }
}

impl Structure for CopartitionGroup {
    fn write_fields(&self, w: &mut Writer) {
        write_all(w, &self.sources, |it, w| w.i16(*it));
        w.count(0);
        write_all(w, &self.repartition_sources, |it, w| w.i16(*it));
    }

    fn read_fields(r: &mut Reader<'_>) -> DecodeResult<Self> {
        let sources = r.array_of(Reader::i16)?;
        read_empty(r)?;
        Ok(Self {
            sources,
            repartition_sources: r.array_of(Reader::i16)?,
        })
    }
}

/// The epochs in which active tasks were assigned. Empty for a target assignment.
type Epochs = BTreeMap<Task, i32>;

fn write_assignment(w: &mut Writer, assignment: &Assignment, epochs: &Epochs) {
    write_tasks(w, &assignment.active, epochs);
    write_tasks(w, &assignment.standby, &Epochs::new());
    w.count(0);
}

fn read_assignment(r: &mut Reader<'_>, epochs: &mut Epochs) -> DecodeResult<Assignment> {
    let (active, standby) = (read_tasks(r, epochs)?, read_tasks(r, &mut Epochs::new())?);
    read_empty(r).map(|()| Assignment { active, standby })
}

fn write_tasks(w: &mut Writer, tasks: &BTreeSet<Task>, epochs: &Epochs) {
    let tasks: Vec<_> = tasks.iter().collect();
    let groups: Vec<_> = tasks
        .chunk_by(|a, b| a.subtopology == b.subtopology)
        .collect();
    write_all(w, &groups, |tasks, w| {
        w.string(&tasks[0].subtopology);
        write_all(w, tasks, |it, w| w.i32(it.partition.cast_signed()));
        if epochs.is_empty() {
            return w.end();
        }
        let mut tag = Writer::unversioned(LengthEncoding::Compact);
        write_all(&mut tag, tasks, |it, w| w.i32(epochs[*it]));
        w.tagged(&[(EPOCHS_TAG, tag.finish())]);
    });
}

fn read_tasks(r: &mut Reader<'_>, epochs: &mut Epochs) -> DecodeResult<BTreeSet<Task>> {
    let groups = r.array_of(|r| {
        let id: Arc<str> = r.string()?.into();
        let tasks = r.array_of(|r| {
            Ok(Task {
                subtopology: Arc::clone(&id),
                partition: r.index()?,
            })
        })?;
        r.tagged(|tag, mut content| {
            if tag == EPOCHS_TAG {
                epochs.extend(tasks.iter().cloned().zip(content.array_of(Reader::i32)?));
            }
            Ok(())
        })?;
        Ok(tasks)
    })?;
    Ok(groups.into_iter().flatten().collect())
}
