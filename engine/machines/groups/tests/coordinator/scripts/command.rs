//! Parses script requests of the form `VERB TICKET GROUP name=value ...`.
//!
//! - `join client=C member=M instance=I type=T session=MS rebalance=MS protocols=range:a+b;sticky:a
//!   v3 v9`. A protocol's colon is followed by topics for type `consumer`, and otherwise by
//!   metadata. From version 4 (the default) a member needs an id, and from version 9 it can skip
//!   the assignment.
//! - `sync member=M gen=N assign=M:TEXT;M:TEXT`, or `assign-topics=M:a-0+a-1` for an assignment in
//!   the consumer format.
//! - `heartbeat member=M gen=N waits`. `waits` allows a held heartbeat.
//! - `leave M1 M2 instance=I`
//! - `commit member=M gen=N retention=MS a-0=5 a-1=7@3:text`
//! - `fetch a-0 a-1 stable`. Without `stable`, open transactions are ignored.
//! - `delete-offsets a-0`, `delete`, `describe [classic|consumer]`, `list`
//! - `beat member=M epoch=N topics=a+b regex=R assignor=A owned=a-0+a-1 rebalance=MS rack=R`
//! - `stage producer=7/0 ...` commits offsets in a transaction. `end TICKET 7/0 commit` or `abort`
//!   ends the transaction and takes no group.

use bytes::Bytes;
use millrace_groups::{
    Client, ClientOffset, CommitOffset, CommittedOffset, ConsumerHeartbeat, FetchOffsets,
    GroupSettings, GroupType, Heartbeat, JoinGroup, LeaveGroup, LeavingMember, OwnedPartitions,
    PartitionCommit, Request, SyncGroup, TopicImage, TopicsImage, TransactionalCommit,
};
use millrace_model::{
    CoordinatorEpoch, LeaderEpoch, ProducerEpoch, ProducerId, TopicId, TransactionFlow,
    TransactionMarker, TransactionResult,
};

pub(crate) fn request(verb: &str, words: &[&str], topics: &TopicsImage) -> (Client, Request) {
    let client = Client {
        id: value(words, "client").unwrap_or("c").to_owned(),
        host: "/h".to_owned(),
    };
    let group = words.first().copied().unwrap_or_default().to_owned();
    let rest = words.get(1..).unwrap_or_default();
    let request = match verb {
        "join" => Request::Join(join(group, rest)),
        "sync" => Request::Sync(sync(group, rest)),
        "heartbeat" => Request::Heartbeat(Heartbeat {
            group,
            generation: number(rest, "gen", 1),
            member: text(rest, "member"),
            instance: optional(rest, "instance"),
            can_wait: rest.contains(&"waits"),
        }),
        "leave" => Request::Leave(leave(group, rest)),
        "commit" => Request::Commit(commit(group, rest)),
        "stage" => {
            let (producer, epoch) = producer(value(rest, "producer").unwrap());
            Request::CommitInTransaction(TransactionalCommit {
                commit: commit(group, rest),
                producer,
                epoch,
            })
        }
        "end" => end(words),
        "fetch" => Request::FetchOffsets(fetch(group, rest)),
        "delete-offsets" => Request::DeleteOffsets {
            group,
            partitions: rest.iter().map(|word| partition(word)).collect(),
        },
        "delete" => Request::Delete { group },
        "describe" => Request::Describe {
            group,
            required_type: rest.first().map(|word| match *word {
                "classic" => GroupType::Classic,
                "consumer" => GroupType::Consumer,
                other => panic!("unknown type {other}"),
            }),
        },
        "list" => Request::List,
        "beat" => Request::ConsumerHeartbeat(heartbeat(group, rest, topics)),
        other => panic!("unknown verb {other}"),
    };
    (client, request)
}

/// Parses topics with partition counts, such as `a=3 b=1`. `a/2=3` is a recreated topic.
pub(crate) fn topics(words: &[&str]) -> TopicsImage {
    let mut image = TopicsImage::default();
    for word in words {
        let (name, partitions) = word.split_once('=').unwrap();
        let (name, incarnation) = name.split_once('/').unwrap_or((name, "1"));
        let mut id = TopicId([incarnation.parse().unwrap(); 16]);
        id.0[..name.len()].copy_from_slice(name.as_bytes());
        let partitions = partitions.parse().unwrap();
        image
            .by_name
            .insert(name.to_owned(), TopicImage { id, partitions });
        image.by_id.insert(id, name.to_owned());
    }
    image
}

pub(crate) fn set(settings: &mut GroupSettings, change: &str) {
    let (name, value) = change.split_once('=').unwrap();
    let number = value.parse().unwrap();
    match name {
        "delay" => settings.initial_rebalance_delay_ms = number,
        "hold" => settings.heartbeat_hold_max_ms = number,
        "max-size" => settings.max_size = number,
        "max-write" => settings.max_write_bytes = value.parse().unwrap(),
        "max-groups" => settings.max_groups = number,
        "max-metadata" => settings.offset_metadata_max_bytes = number,
        "retention" => settings.offsets_retention_ms = number.into(),
        "consumer-session" => settings.consumer_session_timeout_ms = number,
        other => panic!("unknown setting {other}"),
    }
}

fn join(group: String, words: &[&str]) -> JoinGroup {
    let protocol_type = value(words, "type").unwrap_or("consumer").to_owned();
    let protocols = value(words, "protocols").unwrap_or("range:a");
    let protocols = protocols.split(';').filter(|entry| !entry.is_empty());
    JoinGroup {
        group,
        member: text(words, "member"),
        instance: optional(words, "instance"),
        protocols: protocols
            .map(|protocol| {
                let (name, spec) = protocol.split_once(':').unwrap();
                let metadata = match protocol_type.as_str() {
                    "consumer" => subscription(spec),
                    _ => Bytes::copy_from_slice(spec.as_bytes()),
                };
                (name.to_owned(), metadata)
            })
            .collect(),
        protocol_type,
        session_timeout_ms: number(words, "session", 10_000),
        rebalance_timeout_ms: number(words, "rebalance", 20_000),
        needs_member_id: !words.contains(&"v3"),
        can_skip_assignment: words.contains(&"v9"),
        reason: None,
    }
}

fn sync(group: String, words: &[&str]) -> SyncGroup {
    let assignments = value(words, "assign").unwrap_or_default();
    let assignments = assignments.split(';').filter(|entry| !entry.is_empty());
    SyncGroup {
        group,
        generation: number(words, "gen", 1),
        member: text(words, "member"),
        instance: optional(words, "instance"),
        protocol_type: optional(words, "type"),
        protocol_name: optional(words, "protocol"),
        assignments: match value(words, "assign-topics") {
            Some(spec) => vec![assignment(spec)],
            None => assignments
                .map(|entry| {
                    let (member, text) = entry.split_once(':').unwrap();
                    (member.to_owned(), Bytes::copy_from_slice(text.as_bytes()))
                })
                .collect(),
        },
    }
}

fn leave(group: String, words: &[&str]) -> LeaveGroup {
    let leaving = words.iter().filter(|word| !word.starts_with("client="));
    LeaveGroup {
        group,
        members: leaving
            .map(|word| {
                let (member, instance) = match word.strip_prefix("instance=") {
                    Some(instance) => ("", Some(instance.to_owned())),
                    None => (*word, None),
                };
                LeavingMember {
                    member: member.to_owned(),
                    instance,
                    reason: None,
                }
            })
            .collect(),
    }
}

fn commit(group: String, words: &[&str]) -> CommitOffset {
    let offsets = words.iter().filter(|word| {
        let name = word.split('=').next().unwrap();
        name.contains('-')
    });
    CommitOffset {
        group,
        generation_or_epoch: number(words, "gen", -1),
        member: text(words, "member"),
        instance: optional(words, "instance"),
        retention_ms: value(words, "retention").map(|ms| ms.parse().unwrap()),
        offsets: offsets
            .map(|word| {
                let (name, spec) = word.split_once('=').unwrap();
                let (topic, partition) = partition(name);
                let (spec, metadata) = spec.split_once(':').unwrap_or((spec, ""));
                let (offset, epoch) = spec
                    .split_once('@')
                    .map_or((spec, None), |(o, e)| (o, Some(e)));
                PartitionCommit {
                    topic,
                    partition,
                    committed: CommittedOffset {
                        offset: ClientOffset(offset.parse().unwrap()),
                        leader_epoch: epoch.map(|epoch| LeaderEpoch(epoch.parse().unwrap())),
                        metadata: metadata.to_owned(),
                    },
                }
            })
            .collect(),
    }
}

fn end(words: &[&str]) -> Request {
    let (producer, epoch) = producer(words[0]);
    let result = match words[1] {
        "commit" => TransactionResult::Commit,
        "abort" => TransactionResult::Abort,
        other => panic!("unknown outcome {other}"),
    };
    Request::EndTransaction {
        marker: TransactionMarker {
            producer,
            epoch,
            result,
            coordinator_epoch: CoordinatorEpoch(0),
        },
        flow: TransactionFlow::Tv1,
    }
}

/// Parses a producer id and epoch, such as `7/0`.
fn producer(word: &str) -> (ProducerId, ProducerEpoch) {
    let (id, epoch) = word.split_once('/').unwrap();
    (id.parse().unwrap(), epoch.parse().unwrap())
}

fn fetch(group: String, words: &[&str]) -> FetchOffsets {
    let is_name = |word: &&&str| !word.contains('=') && **word != "stable";
    let names: Vec<&&str> = words.iter().filter(is_name).collect();
    FetchOffsets {
        group,
        member: optional(words, "member"),
        member_epoch: number(words, "epoch", -1),
        partitions: (!names.is_empty()).then(|| {
            let parsed = names.iter().map(|word| partition(word));
            parsed
                .map(|(topic, partition)| (topic, vec![partition]))
                .collect()
        }),
        require_stable: words.contains(&"stable"),
    }
}

fn heartbeat(group: String, words: &[&str], topics: &TopicsImage) -> ConsumerHeartbeat {
    ConsumerHeartbeat {
        group,
        member: text(words, "member"),
        member_epoch: number(words, "epoch", 0),
        instance: optional(words, "instance"),
        rack: optional(words, "rack"),
        rebalance_timeout_ms: number(words, "rebalance", -1),
        subscribed_topics: value(words, "topics").map(names),
        subscribed_regex: optional(words, "regex"),
        assignor: optional(words, "assignor"),
        permissions: None,
        owned: value(words, "owned").map(|owned| {
            let mut by_topic: Vec<OwnedPartitions> = Vec::new();
            for entry in names(owned) {
                let (topic, partition) = partition(&entry);
                let topic = topics.by_name[&topic].id;
                match by_topic.iter_mut().find(|owned| owned.topic == topic) {
                    Some(owned) => owned.partitions.push(partition),
                    None => by_topic.push(OwnedPartitions {
                        topic,
                        partitions: vec![partition],
                    }),
                }
            }
            by_topic
        }),
    }
}

/// A `ConsumerProtocolSubscription` of version 1, whose topics come in the order given. After a slash
/// come partitions that the member owns.
fn subscription(text: &str) -> Bytes {
    let (topics, owned) = text.split_once('/').unwrap_or((text, ""));
    let mut blob = vec![0, 1];
    let topics = names(topics);
    blob.extend(u32::try_from(topics.len()).unwrap().to_be_bytes());
    for topic in topics {
        blob.extend(u16::try_from(topic.len()).unwrap().to_be_bytes());
        blob.extend(topic.as_bytes());
    }
    blob.extend((-1i32).to_be_bytes());
    put_partitions(&mut blob, owned);
    blob.into()
}

/// A member with its `ConsumerProtocolAssignment` of version 1.
fn assignment(text: &str) -> (String, Bytes) {
    let (member, partitions) = text.split_once(':').unwrap();
    let mut blob = vec![0, 1];
    put_partitions(&mut blob, partitions);
    blob.extend((-1i32).to_be_bytes());
    (member.to_owned(), blob.into())
}

/// Encodes each partition under its own topic entry, even if topics repeat.
fn put_partitions(blob: &mut Vec<u8>, list: &str) {
    let list = names(list);
    blob.extend(u32::try_from(list.len()).unwrap().to_be_bytes());
    for word in list {
        let (topic, partition) = partition(&word);
        blob.extend(u16::try_from(topic.len()).unwrap().to_be_bytes());
        blob.extend(topic.as_bytes());
        blob.extend(1u32.to_be_bytes());
        blob.extend(partition.to_be_bytes());
    }
}

fn names(list: &str) -> Vec<String> {
    let names = list.split('+').filter(|name| !name.is_empty());
    names.map(str::to_owned).collect()
}

fn partition(word: &str) -> (String, u32) {
    let (topic, partition) = word.rsplit_once('-').unwrap();
    (topic.to_owned(), partition.parse().unwrap())
}

fn value<'a>(words: &[&'a str], name: &str) -> Option<&'a str> {
    words.iter().find_map(|word| {
        let (key, value) = word.split_once('=')?;
        (key == name).then_some(value)
    })
}

fn text(words: &[&str], name: &str) -> String {
    value(words, name).unwrap_or_default().to_owned()
}

fn optional(words: &[&str], name: &str) -> Option<String> {
    value(words, name).map(str::to_owned)
}

fn number(words: &[&str], name: &str, default: i32) -> i32 {
    value(words, name).map_or(default, |value| value.parse().unwrap())
}
