//! Checks the offsets that group members commit and fetch. Each commit uses its sequence number as
//! the offset.

use std::collections::BTreeMap;
use std::time::Duration;

use millrace_kafka::{OffsetCommitRequest, OffsetFetchRequest};
use millrace_runtime::random;

use super::Member;
use crate::brokers::client::Link;
use crate::brokers::requests;
use crate::trace::{Violation, ensure};

const OFFSET_COMMIT: i16 = 9;
const OFFSET_FETCH: i16 = 7;

/// If coordinator faults are enabled, one follows one in this many commits.
const FAULT_ONE_IN: u64 = 12;

/// The times at which a commit was sent and acknowledged.
#[derive(Clone, Copy, Debug)]
struct Commit {
    sent_at: Duration,
    acknowledged_at: Option<Duration>,
}

/// The commits of a group.
#[derive(Default)]
pub(super) struct Offsets {
    /// By partition and number.
    commits: BTreeMap<i32, BTreeMap<i64, Commit>>,
    next: i64,
}

impl Offsets {
    pub(super) fn acknowledged(&self) -> u64 {
        let commits = self.commits.values().flat_map(BTreeMap::values);
        let acknowledged = commits.filter(|commit| commit.acknowledged_at.is_some());
        acknowledged.count() as u64
    }

    fn record_send(&mut self, partition: i32, now: Duration) -> i64 {
        self.next += 1;
        let commit = Commit {
            sent_at: now,
            acknowledged_at: None,
        };
        let commits = self.commits.entry(partition).or_default();
        commits.insert(self.next, commit);
        self.next
    }

    fn record_ack(&mut self, partition: i32, number: i64, now: Duration) {
        let commits = self.commits.entry(partition).or_default();
        if let Some(commit) = commits.get_mut(&number) {
            commit.acknowledged_at = Some(now);
        }
    }

    /// Checks the offset returned for a request sent at `sent_at`. A negative offset means that
    /// none is committed.
    fn check_fetched(
        &mut self,
        partition: i32,
        fetched: i64,
        sent_at: Duration,
    ) -> Result<(), Violation> {
        let commits = self.commits.entry(partition).or_default();
        let commit = commits.get(&fetched);
        ensure!(
            commit.is_some() || fetched < 0,
            "a group fetched offset {fetched} of partition {partition}, which was never committed"
        );
        // Look for a commit that was sent after the found one was acknowledged, and was itself
        // acknowledged before the request.
        let later = commits.iter().find(|(_, later)| {
            let is_later = match commit {
                Some(fetched) => fetched.acknowledged_at.is_some_and(|at| at < later.sent_at),
                None => true,
            };
            is_later && later.acknowledged_at.is_some_and(|at| at < sent_at)
        });
        ensure!(
            later.is_none(),
            "a group fetched offset {fetched} of partition {partition}, although {later:?} was \
             committed later"
        );
        Ok(())
    }
}

impl Member {
    /// Commits an offset for one of the member's partitions.
    pub(super) async fn commit(&self, link: &mut Link, member: &str, epoch: i32) -> Option<()> {
        let at = usize::try_from(random()).unwrap_or(0) % self.owned.len().max(1);
        let partition = *self.owned.iter().nth(at)?;
        let context = &self.context;
        let number = self.with_offsets(|offsets| offsets.record_send(partition, context.age.get()));
        let request = OffsetCommitRequest {
            generation_id_or_member_epoch: epoch,
            member_id: member.to_owned(),
            ..requests::offset_commit(self.protocol.group(), context.topic, [partition], number)
        };
        let response = link.call(OFFSET_COMMIT, request).await?;
        if response.topics.first()?.partitions.first()?.error_code == 0 {
            let now = context.age.get();
            self.with_offsets(|offsets| offsets.record_ack(partition, number, now));
            if context.has_coordinator_faults && random().is_multiple_of(FAULT_ONE_IN) {
                context.fault_target.set(Some(link.address()));
            }
        }
        Some(())
    }

    /// Fetches and checks the group's committed offsets.
    pub(super) async fn check_offsets(&self, link: &mut Link) -> Option<()> {
        let context = &self.context;
        let sent_at = context.age.get();
        let request = OffsetFetchRequest {
            require_stable: true,
            ..requests::offset_fetch(self.protocol.group(), context.topic, context.partitions)
        };
        let response = link.call(OFFSET_FETCH, request).await?;
        for fetched in &response.topics.first()?.partitions {
            if (response.error_code, fetched.error_code) == (0, 0) {
                let (partition, offset) = (fetched.partition_index, fetched.committed_offset);
                context.note(
                    self.with_offsets(|offsets| offsets.check_fetched(partition, offset, sent_at)),
                );
            }
        }
        Some(())
    }

    fn with_offsets<T>(&self, change: impl FnOnce(&mut Offsets) -> T) -> T {
        let mut all_offsets = self.context.groups.offsets.borrow_mut();
        change(all_offsets.entry(self.protocol).or_default())
    }
}
