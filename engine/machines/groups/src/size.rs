//! Estimates the size of a write before any state changes. The log would reject an oversized write
//! on every retry, so the request is rejected instead.
//!
//! The estimates are slightly generous upper bounds. [`RECORD_OVERHEAD`] covers the fixed-size fields of a
//! record or member, including the batch's per-record overhead.

use crate::{Client, CommitOffset, GroupSettings};

/// Upper bound on the fixed-size fields and framing of one record, or of one member in a group
/// record.
const RECORD_OVERHEAD: usize = 96;

/// Upper bound on the batch header plus the fields of a group record other than its members.
const BATCH_OVERHEAD: usize = 256;

impl GroupSettings {
    /// Returns whether records of this size fit in one batch of the log.
    pub(crate) fn fits(&self, bytes: usize) -> bool {
        bytes + BATCH_OVERHEAD <= self.max_write_bytes
    }
}

impl CommitOffset {
    /// Returns an upper bound on the size of the commit's records.
    pub(crate) fn max_bytes(&self) -> usize {
        let sizes = self.offsets.iter().map(|offset| {
            RECORD_OVERHEAD
                + self.group.len()
                + offset.topic.len()
                + offset.committed.metadata.len()
        });
        sizes.sum()
    }
}

/// Returns an upper bound on a member's size in its group's record, given its blob lengths.
pub(crate) fn max_bytes_of_member(
    id: &str,
    instance: Option<&str>,
    client: &Client,
    blob_lens: [usize; 2],
) -> usize {
    let names = [
        id,
        instance.unwrap_or_default(),
        client.id.as_str(),
        client.host.as_str(),
    ];
    RECORD_OVERHEAD + names.map(str::len).iter().sum::<usize>() + blob_lens.iter().sum::<usize>()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::{ClassicGroupValue, ClassicMemberValue, OffsetValue};
    use crate::{ClientOffset, CommittedOffset, GroupRecord, PartitionCommit};
    use millrace_model::{BatchBuilder, BatchSpec, LeaderEpoch, Timestamp};

    fn batch_len(records: &[GroupRecord]) -> usize {
        let mut builder = BatchBuilder::new();
        for record in records {
            let record = record.encode();
            builder
                .append(
                    Some(&record.key),
                    record.value.as_deref(),
                    [],
                    Timestamp(i64::MAX),
                )
                .expect("small records");
        }
        builder
            .build(&BatchSpec::default())
            .expect("a small batch")
            .len()
    }

    #[test]
    fn a_commit_fits_its_estimated_size() {
        let offset = |partition| PartitionCommit {
            topic: "a-topic".to_owned(),
            partition,
            committed: CommittedOffset {
                offset: ClientOffset(i64::MAX),
                leader_epoch: Some(LeaderEpoch(7)),
                metadata: "words".to_owned(),
            },
        };
        let commit = CommitOffset {
            group: "a-group".to_owned(),
            generation_or_epoch: -1,
            member: String::new(),
            instance: None,
            retention_ms: None,
            offsets: (0..100).map(offset).collect(),
        };
        let offsets = commit.offsets.iter();
        let records: Vec<GroupRecord> = offsets
            .map(|offset| GroupRecord::Offset {
                group: commit.group.clone(),
                topic: offset.topic.clone(),
                partition: offset.partition,
                value: Some(OffsetValue {
                    committed: offset.committed.clone(),
                    commit_timestamp: Timestamp(i64::MAX),
                    expire_timestamp: None,
                }),
            })
            .collect();
        assert!(batch_len(&records) <= commit.max_bytes() + BATCH_OVERHEAD);
    }

    #[test]
    fn a_group_fits_its_estimated_size() {
        let client = Client {
            id: "a-client".to_owned(),
            host: "/127.0.0.1".to_owned(),
        };
        let member = |at| ClassicMemberValue {
            member: format!("member-{at}"),
            instance: Some(format!("instance-{at}")),
            client: client.clone(),
            rebalance_timeout_ms: i32::MAX,
            session_timeout_ms: i32::MAX,
            subscription: vec![1; 100].into(),
            assignment: vec![2; 200].into(),
        };
        let value = ClassicGroupValue {
            protocol_type: "consumer".to_owned(),
            generation: i32::MAX,
            protocol: Some("range".to_owned()),
            leader: Some("member-1".to_owned()),
            state_timestamp: Timestamp(i64::MAX),
            members: (0..100).map(member).collect(),
        };
        let members = value.members.iter().map(|member| {
            let blob_lens = [member.subscription.len(), member.assignment.len()];
            max_bytes_of_member(
                &member.member,
                member.instance.as_deref(),
                &member.client,
                blob_lens,
            )
        });
        let max: usize = members.sum();
        let record = GroupRecord::ClassicGroup {
            group: "a-group".to_owned(),
            value: Some(value),
        };
        assert!(batch_len(&[record]) <= max + BATCH_OVERHEAD);
    }
}
