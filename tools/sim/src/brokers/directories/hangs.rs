//! Reads and background work on a broker whose second directory hangs.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use millrace_kafka::{
    Call, ListGroupsRequest, OffsetCommitRequest, ShareFetchRequest, SharePartition, ShareTopic,
};
use millrace_model::{ErrorCode, LogId, Offset, PartitionId, Timestamp};
use millrace_runtime::{elapsed, now, sleep};
use millrace_storage::disk::Disk as _;
use millrace_wire::{ConsumeOpen, ConsumeOpened, OffsetSpec, StreamKind};

use super::{AFFECTED, Cluster, PARTITIONS, REQUEST_TIMEOUT, TOPIC, simulate};
use crate::brokers::client::{CoordinatorType, Link, PRODUCE, pause, retry, with_timeout};
use crate::brokers::native::READ_LEN;
use crate::brokers::requests::{self, Resource};
use crate::brokers::topics::{code_of, try_delete};

const ALTER_CONFIGS: i16 = 1;
const LIST_GROUPS: i16 = 4;
const LIST_OFFSETS: i16 = 6;
const OFFSET_COMMIT: i16 = 7;
const SHARE_FETCH: i16 = 2;
const SHARE_HEARTBEAT: i16 = 1;

const SECOND: Duration = Duration::from_secs(1);

/// The number of groups of [`group_listing`], which is enough to use every coordinator.
pub const GROUPS: usize = 10;

/// The duration of a request for all partitions, and those that it did not serve.
pub type Attempt = (Duration, Vec<usize>);

/// Sends a Fetch twice during the hang and once after it.
#[must_use]
pub fn fetches() -> [Attempt; 3] {
    with_cold_records(async |cluster, _| cluster.attempts(async || cluster.fetch_all().await).await)
}

/// Sends a ListOffsets for a timestamp twice during the hang and once after it.
#[must_use]
pub fn offset_lookups() -> [Attempt; 3] {
    with_cold_records(async |cluster, since| {
        let lookup = async || {
            let (started_at, offsets) = (now(), cluster.offsets_at(since).await);
            (elapsed(started_at), partitions(|it| offsets[it].is_none()))
        };
        cluster.attempts(lookup).await
    })
}

/// Returns the partitions from which a share session has received nothing, during the hang and
/// after it.
#[must_use]
pub fn share_fetches() -> [Vec<usize>; 2] {
    with_cold_records(async |cluster, _| {
        let (mut request, mut link) = (cluster.join_share_group().await, cluster.link().await);
        let mut served = BTreeSet::new();
        let poll = async || {
            let started_at = now();
            while elapsed(started_at) < 2 * SECOND {
                let response = link
                    .call_within(SHARE_FETCH, request.clone(), REQUEST_TIMEOUT)
                    .await
                    .expect("the broker responds");
                assert_eq!(response.error_code, 0);
                request.share_session_epoch += 1;
                let all = response.responses.iter().flat_map(|it| &it.partitions);
                served.extend(
                    all.filter(|it| !it.acquired_records.is_empty())
                        .map(|it| it.partition_index as usize),
                );
            }
            partitions(|it| !served.contains(&it))
        };
        cluster.during_and_after(poll).await
    })
}

/// Returns the partitions with a native stream that has received nothing, during the hang and after
/// it. The streams of the hung directory begin first, and can take all memory for responses.
#[must_use]
pub fn native_streams() -> [Vec<usize>; 2] {
    with_cold_records(async |cluster, _| {
        let leader = cluster
            .client
            .native_leader(TOPIC, 0)
            .await
            .expect("the broker runs");
        let (mut unopened, mut waiting) = (AFFECTED.repeat(16), Vec::new());
        unopened.extend(0..PARTITIONS as usize);
        let poll = async || {
            for partition in unopened.drain(..) {
                let log = LogId {
                    partition: PartitionId(partition as u32),
                    ..leader.log
                };
                let open = ConsumeOpen {
                    log,
                    from: OffsetSpec::At(Offset::ZERO),
                };
                let opened = leader
                    .link
                    .open::<ConsumeOpened>(StreamKind::Consume, &open)
                    .await;
                waiting.push((
                    partition,
                    opened.and_then(Result::ok).expect("the stream opens"),
                ));
            }
            for _ in 0..20 {
                sleep(SECOND / 10).await;
                for (partition, stream) in std::mem::take(&mut waiting) {
                    let reading = async { stream.recv.read(READ_LEN).await.ok()? };
                    if stream.rest.is_empty()
                        && with_timeout(SECOND / 1000, reading).await.is_none()
                    {
                        waiting.push((partition, stream));
                    }
                }
            }
            partitions(|partition| waiting.iter().any(|(it, _)| *it == partition))
        };
        cluster.during_and_after(poll).await
    })
}

/// Enables compaction as the hang begins. Returns the partitions that are not compacted, during the
/// hang and after it.
#[must_use]
pub fn compactions() -> [Vec<usize>; 2] {
    with_cold_records(async |cluster, since| {
        let poll = async || {
            cluster
                .configure(Resource::Topic, "cleanup.policy", "compact")
                .await;
            sleep(4 * SECOND).await;
            let offsets = cluster.offsets_at(since).await;
            // Only the last batch of the first segment remains.
            partitions(|it| offsets[it].is_none_or(|first| first < 10))
        };
        cluster.during_and_after(poll).await
    })
}

/// Deletes the topic as the hang begins. Returns the number of logs in each directory, during the
/// hang and after it. The last directory also has copies that interrupted moves would leave.
#[must_use]
pub fn deletions() -> [Vec<usize>; 2] {
    with_cold_records(async |cluster, _| {
        let paths = ["/data/logs", "/disk1/logs", "/disk2/logs", "/disk3/logs"].map(Path::new);
        let list = async |at: usize| {
            cluster.disks[at]
                .0
                .list(paths[at])
                .await
                .expect("the directory exists")
        };
        for log in list(0).await {
            let created = cluster.disks[3]
                .0
                .create_dir_all(&paths[3].join(&log.name))
                .await;
            created.expect("the disk has no fault");
        }
        let poll = async || {
            assert!(try_delete(&cluster.client, TOPIC).await.is_some());
            sleep(SECOND).await;
            let mut counts = Vec::new();
            for at in 0..paths.len() {
                counts.push(list(at).await.len());
            }
            counts
        };
        cluster.during_and_after(poll).await
    })
}

/// Lists the groups while commits wait for the hung disk. Returns the duration and their number.
#[must_use]
pub fn group_listing() -> (Duration, usize) {
    simulate(1, 1, 4, "16MiB", async |cluster| {
        let mut links = Vec::new();
        for group in 0..GROUPS {
            let mut link = cluster.coordinator().await;
            while !matches!(
                link.call(OFFSET_COMMIT, commit(group, 0)).await,
                Some(it) if it.topics[0].partitions[0].error_code == 0
            ) {
                pause().await;
            }
            links.push(link);
        }
        cluster.hang(true);
        for (group, link) in links.iter_mut().enumerate() {
            link.send(OFFSET_COMMIT, &commit(group, 1).into()).await;
        }
        sleep(SECOND / 10).await;
        let started_at = now();
        let listed = cluster
            .call(LIST_GROUPS, ListGroupsRequest::default())
            .await;
        (elapsed(started_at), listed.groups.len())
    })
}

/// Runs `test` once each partition has a sealed segment that is not cached. The records have one
/// key, and `test` receives their timestamp.
fn with_cold_records<T: 'static>(test: impl AsyncFnOnce(&Cluster, Timestamp) -> T + 'static) -> T {
    simulate(1, 1, 4, "16MiB", async move |cluster| {
        let mut link = cluster.link().await;
        sleep(SECOND).await;
        let since = requests::timestamp();
        // One batch of each partition fits well within a response.
        let batch = requests::batch(Some(b"key"), Some(&vec![0; 44 << 10]), since);
        for number in 0..30 * PARTITIONS {
            let request = requests::produce(TOPIC, [number % PARTITIONS], batch.clone());
            let response = link.call(PRODUCE, request).await;
            assert_eq!(response.as_ref().map(code_of), Some(ErrorCode::None));
        }
        sleep(SECOND).await;
        test(&cluster, since).await
    })
}

fn partitions(predicate: impl Fn(usize) -> bool) -> Vec<usize> {
    (0..PARTITIONS as usize)
        .filter(|it| predicate(*it))
        .collect()
}

fn commit(group: usize, offset: i64) -> OffsetCommitRequest {
    requests::offset_commit(&group.to_string(), TOPIC, [0], offset)
}

impl Cluster {
    fn hang(&self, is_hung: bool) {
        let (_, pace) = &self.disks[1];
        pace.delay_reads();
        pace.hang(is_hung);
    }

    async fn during_and_after<T>(&self, mut step: impl AsyncFnMut() -> T) -> [T; 2] {
        self.hang(true);
        let during_hang = step().await;
        self.hang(false);
        sleep(4 * SECOND).await;
        [during_hang, step().await]
    }

    async fn attempts(&self, attempt: impl AsyncFn() -> Attempt) -> [Attempt; 3] {
        self.hang(true);
        let (first, second) = (attempt().await, attempt().await);
        self.hang(false);
        sleep(SECOND).await;
        [first, second, attempt().await]
    }

    async fn link(&self) -> Link {
        self.client.connect_to_any().await.expect("the broker runs")
    }

    async fn coordinator(&self) -> Link {
        retry(async || self.client.coordinator(CoordinatorType::Group, TOPIC).await).await
    }

    async fn call<R: Call>(&self, version: i16, request: R) -> R::Response {
        let response = self
            .link()
            .await
            .call_within(version, request, REQUEST_TIMEOUT)
            .await;
        response.expect("the broker responds")
    }

    /// Changes a setting of the topic, or of the group with the same name.
    async fn configure(&self, resource: Resource, name: &str, value: &str) {
        let request = requests::alter_configs(resource, TOPIC, &[(name, value)]);
        let response = self.call(ALTER_CONFIGS, request).await;
        assert_eq!(response.responses[0].error_code, 0, "{name}: {response:?}");
    }

    /// Waits until all partitions are assigned, and returns the first request of a session.
    async fn join_share_group(&self) -> ShareFetchRequest {
        self.configure(Resource::Group, "share.auto.offset.reset", "earliest")
            .await;
        let heartbeat = requests::share_heartbeat(TOPIC, "member", TOPIC);
        let mut link = self.coordinator().await;
        let assigned = loop {
            if let Some(response) = link.call(SHARE_HEARTBEAT, heartbeat.clone()).await
                && let Some(topic) = response
                    .assignment
                    .and_then(|mut it| it.topic_partitions.pop())
                && topic.partitions.len() == PARTITIONS as usize
            {
                break topic;
            }
            pause().await;
        };
        let partition = |partition_index| SharePartition {
            partition_index,
            acknowledgement_batches: Vec::new(),
        };
        ShareFetchRequest {
            group_id: Some(heartbeat.group_id),
            member_id: Some(heartbeat.member_id),
            max_wait_ms: 100,
            min_bytes: 1,
            max_records: 5,
            topics: vec![ShareTopic {
                topic_id: assigned.topic_id,
                partitions: (0..PARTITIONS).map(partition).collect(),
            }],
            ..Default::default()
        }
    }

    /// Returns each partition's first offset at a time, or `None` for a storage error.
    async fn offsets_at(&self, time: Timestamp) -> Vec<Option<i64>> {
        let request = requests::list_offsets(TOPIC, 0..PARTITIONS, -1, time.0);
        let response = self.call(LIST_OFFSETS, request).await;
        let results = response.topics[0].partitions.iter();
        results
            .map(|it| match ErrorCode::from_i16(it.error_code) {
                ErrorCode::None => Some(it.offset),
                ErrorCode::KafkaStorageError => None,
                code => panic!("ListOffsets returned {code}"),
            })
            .collect()
    }

    async fn fetch_all(&self) -> Attempt {
        let (duration, partitions) = self.fetch(&[0; PARTITIONS as usize]).await;
        let empty = partitions.iter().filter(|it| it.records.is_empty());
        (
            duration,
            empty.map(|it| it.partition_index as usize).collect(),
        )
    }
}
