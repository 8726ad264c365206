//! The founding ID, which distinguishes two clusters with the same cluster ID.
//!
//! The cluster ID is configured, so two groups of brokers can each found a cluster under the same
//! one. The quorum cannot tell their logs apart, because it compares only indexes and terms. Each
//! cluster therefore has a [`FoundingId`], which the first leader generates. It is replicated like
//! all other metadata and never changes.
//!
//! It is stored as the cluster-wide setting [`FOUNDING_SETTING`], so older versions store and
//! replicate it without interpreting it. A cluster founded by an older version has none until a
//! newer version leads it.
//!
//! A broker sends its [`FoundingClaim`] whenever it contacts another.
//!
//! **Invariant:** a broker that has applied a founding ID accepts no vote, entry or member from a
//! broker that claims a different one.

use std::fmt;

use millrace_model::{BrokerId, IncarnationId};

use super::{Cluster, ClusterTopic, Command, ConfigChange, ConfigOwner, LARGE_METADATA, Partition};
use crate::quorum::{Body, Index};

/// The cluster-wide setting that holds the founding ID. It cannot be altered.
pub const FOUNDING_SETTING: &str = "cluster.founding";

/// Encoded size of a [`FoundingClaim`] in bytes.
pub const CLAIM_LEN: usize = 32;

/// A founding ID: the incarnation ID of the broker that assigned it.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, Hash, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize,
)]
pub struct FoundingId([u8; 16]);

/// A broker's knowledge of its cluster's founding ID.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize,
)]
pub struct FoundingClaim {
    /// The founding ID in the broker's log.
    pub founding: Option<FoundingId>,
    /// Whether the founding ID is committed and therefore final.
    pub is_committed: bool,
}

/// A summary of a broker's copy of the metadata.
#[derive(Clone, Copy, Debug, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct MetadataSummary {
    /// The broker's founding claim.
    pub claim: FoundingClaim,
    /// Index of the last applied command.
    pub applied: u64,
    /// The [`Cluster::fingerprint`], which is equal for copies with the same founding ID and
    /// applied index.
    pub fingerprint: u64,
    /// The number of topics.
    pub topics: u32,
    /// The number of brokers.
    pub brokers: u32,
    /// The quorum leader known to the broker.
    pub leader: Option<BrokerId>,
}

impl FoundingId {
    /// Returns the founding ID that this incarnation assigns. An incarnation founds at most one
    /// cluster, because the result is stored in its data directory.
    #[must_use]
    pub const fn from_incarnation(incarnation: IncarnationId) -> Self {
        Self(incarnation.0)
    }

    /// Returns the ID as bytes.
    #[must_use]
    pub const fn to_bytes(self) -> [u8; 16] {
        self.0
    }

    pub(super) fn parse(text: &str) -> Option<Self> {
        let is_hex = text.len() == 32 && text.bytes().all(|it| it.is_ascii_hexdigit());
        let number = u128::from_str_radix(text, 16).ok().filter(|_| is_hex)?;
        Some(Self(number.to_be_bytes()))
    }
}

impl fmt::Display for FoundingId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", u128::from_be_bytes(self.0))
    }
}

impl FoundingClaim {
    /// Returns whether both claims are committed and differ, so that the clusters can never merge.
    #[must_use]
    pub fn contradicts(&self, other: &Self) -> bool {
        self.is_committed && other.is_committed && self.founding != other.founding
    }

    /// Returns whether the two brokers must not join each other: their logs have different founding
    /// IDs, and at least one is committed. The other may be committed too, because a restarted
    /// broker has to learn its commit index again.
    #[must_use]
    pub fn is_foreign_to(&self, other: &Self) -> bool {
        let ids_differ =
            matches!((self.founding, other.founding), (Some(one), Some(two)) if one != two);
        ids_differ && (self.is_committed || other.is_committed)
    }

    /// Returns whether a node with this claim accepts a quorum message from a node that claims
    /// `sender`.
    ///
    /// A node without a committed founding ID accepts everything. Otherwise it accepts all messages
    /// from senders with the same ID, and only responses from other senders whose claim is
    /// uncommitted. A sender that lacks a committed entry can neither lead nor be elected.
    #[must_use]
    pub fn admits(&self, sender: &Self, body: &Body) -> bool {
        if !self.is_committed || self.founding == sender.founding {
            return true;
        }
        let is_response = matches!(
            body,
            Body::PreVoteResponse { .. }
                | Body::VoteResponse { .. }
                | Body::AppendResponse(_)
                | Body::SnapshotResponse { .. }
        );
        is_response && !sender.is_committed
    }

    /// Encodes the claim: the founding ID (16 bytes), a presence flag, a committed flag, and zeros.
    #[must_use]
    pub fn to_bytes(&self) -> [u8; CLAIM_LEN] {
        let mut bytes = [0; CLAIM_LEN];
        if let Some(FoundingId(founding_id)) = self.founding {
            bytes[..16].copy_from_slice(&founding_id);
            bytes[16] = 1;
        }
        bytes[17] = u8::from(self.is_committed);
        bytes
    }

    /// Decodes a claim, ignoring trailing fields that later versions may add.
    #[must_use]
    pub fn from_bytes(bytes: &[u8; CLAIM_LEN]) -> Self {
        let (founding_id, rest) = bytes
            .split_first_chunk()
            .expect("a claim is longer than its founding id");
        let founding_id = (rest[0] == 1).then_some(FoundingId(*founding_id));
        Self {
            founding: founding_id,
            is_committed: founding_id.is_some() && rest[1] == 1,
        }
    }
}

impl Command {
    /// Returns the command that sets the cluster's founding ID.
    #[must_use]
    pub fn founding_id_command(founding_id: FoundingId) -> Self {
        Self::AlterConfigs {
            owner: ConfigOwner::AllBrokers,
            changes: vec![ConfigChange {
                name: FOUNDING_SETTING.to_owned(),
                value: Some(founding_id.to_string()),
            }],
        }
    }

    /// Returns the founding ID that this command sets, if any, or `Some(None)` if it would remove
    /// the ID.
    #[must_use]
    pub fn assigned_founding_id(&self) -> Option<Option<FoundingId>> {
        let Self::AlterConfigs { owner, changes } = self else {
            return None;
        };
        let sets_founding_id = |change: &&ConfigChange| {
            *owner == ConfigOwner::AllBrokers && change.name == FOUNDING_SETTING
        };
        let change = changes.iter().rfind(sets_founding_id)?;
        Some(change.value.as_deref().and_then(FoundingId::parse))
    }
}

impl Cluster {
    /// Returns the founding ID. A cluster founded by an older version initially has none.
    #[must_use]
    pub fn founding_id(&self) -> Option<FoundingId> {
        let settings = self.configs(ConfigOwner::AllBrokers);
        let founding_id = settings.iter().find(|it| it.name == FOUNDING_SETTING)?;
        FoundingId::parse(&founding_id.value)
    }

    /// Returns a hash of the brokers, topics, topic settings and partitions. Copies of the metadata
    /// that differ in these almost certainly have different fingerprints.
    #[must_use]
    pub fn fingerprint(&self) -> u64 {
        let mut fingerprint = Fingerprint::new();
        fingerprint.number(u64::from(self.feature_level));
        fingerprint.number(self.next_producer_id.cast_unsigned());
        for broker in self.brokers() {
            fingerprint.number(u64::from(broker.id.0));
            fingerprint.number(broker.epoch.0);
            fingerprint.bytes(&broker.incarnation.0);
        }
        self.access
            .write_fingerprint(|bytes| fingerprint.bytes(bytes));
        for token in self.tokens() {
            fingerprint.bytes(token.id.as_bytes());
            fingerprint.number(token.expiry_ms.cast_unsigned());
        }
        if self.feature_level >= LARGE_METADATA {
            // Brokers compare their copies periodically, which must not visit every topic.
            fingerprint.number(self.counts.checksum());
            return fingerprint.0;
        }
        for topic in self.topics() {
            fingerprint.topic(topic);
            topic
                .partitions
                .iter()
                .for_each(|it| fingerprint.partition(it));
        }
        fingerprint.0
    }

    /// Returns a summary of this copy of the metadata.
    #[must_use]
    pub fn summary(&self, claim: FoundingClaim, leader: Option<BrokerId>) -> MetadataSummary {
        let count = |len: usize| u32::try_from(len).unwrap_or(u32::MAX);
        MetadataSummary {
            claim,
            applied: self.applied().0,
            fingerprint: self.fingerprint(),
            topics: count(self.topics().len()),
            brokers: count(self.brokers().len()),
            leader,
        }
    }
}

impl MetadataSummary {
    /// Returns the index of the last applied command.
    #[must_use]
    pub const fn applied(&self) -> Index {
        Index(self.applied)
    }
}

/// An FNV-1a hasher. Unlike the standard library's hashers, it is stable across versions and
/// machines.
pub(super) struct Fingerprint(u64);

impl Fingerprint {
    pub(super) const fn new() -> Self {
        Self(0xcbf2_9ce4_8422_2325)
    }

    /// Adds a topic without its partitions.
    pub(super) fn topic(&mut self, topic: &ClusterTopic) {
        self.bytes(topic.name.as_bytes());
        self.bytes(&topic.id.0);
        for setting in &topic.overrides {
            self.bytes(setting.name.as_bytes());
            self.bytes(setting.value.as_bytes());
        }
    }

    pub(super) fn partition(&mut self, partition: &Partition) {
        self.number(partition.leader.map_or(u64::MAX, |it| u64::from(it.0)));
        self.number(u64::from(partition.leader_epoch.0));
        for replica in &partition.replicas {
            self.number(u64::from(replica.0));
        }
    }

    pub(super) const fn value(&self) -> u64 {
        self.0
    }

    pub(super) fn bytes(&mut self, bytes: &[u8]) {
        self.number(bytes.len() as u64);
        bytes.iter().for_each(|byte| self.byte(*byte));
    }

    pub(super) fn number(&mut self, number: u64) {
        number
            .to_le_bytes()
            .into_iter()
            .for_each(|it| self.byte(it));
    }

    fn byte(&mut self, byte: u8) {
        self.0 = (self.0 ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
    use millrace_model::ClusterId;

    use super::*;
    use crate::quorum::AppendOutcome;

    const FOUNDING_ID: FoundingId = FoundingId([1; 16]);
    const OTHER: FoundingId = FoundingId([2; 16]);

    fn claim(founding_id: Option<FoundingId>, is_committed: bool) -> FoundingClaim {
        FoundingClaim {
            founding: founding_id,
            is_committed,
        }
    }

    fn founded(founding_id: FoundingId) -> Cluster {
        let mut cluster = Cluster::default();
        let create = Command::CreateCluster {
            cluster: ClusterId([7; 16]),
            level: 2,
        };
        cluster.apply(Index(1), &create).unwrap();
        assert_eq!(cluster.founding_id(), None);
        cluster
            .apply(Index(2), &Command::founding_id_command(founding_id))
            .unwrap();
        cluster
    }

    #[test]
    fn the_founding_id_is_stored_with_the_metadata() {
        let cluster = founded(FOUNDING_ID);
        assert_eq!(cluster.founding_id(), Some(FOUNDING_ID));
        let restored = Cluster::from_snapshot(&cluster.to_snapshot()).unwrap();
        assert_eq!(restored.founding_id(), Some(FOUNDING_ID));
        assert_eq!(
            Command::founding_id_command(FOUNDING_ID).assigned_founding_id(),
            Some(Some(FOUNDING_ID))
        );
        assert_eq!(FoundingId::parse(&"+1".repeat(16)), None);
    }

    #[test]
    fn a_claim_has_a_canonical_encoding() {
        for it in [
            claim(None, false),
            claim(Some(FOUNDING_ID), false),
            claim(Some(OTHER), true),
        ] {
            assert_eq!(FoundingClaim::from_bytes(&it.to_bytes()), it);
        }
        let bytes = claim(Some(FOUNDING_ID), true).to_bytes();
        assert_eq!(bytes[..18], [1; 18]);
        assert_eq!(bytes[18..], [0; 14]);
    }

    #[test]
    fn a_node_with_another_founding_id_is_neither_followed_nor_elected() {
        let append = Body::Append {
            previous: Index(3),
            previous_term: crate::quorum::Term(1),
            commit: Index(3),
            entries: Vec::new(),
        };
        let response = Body::AppendResponse(AppendOutcome::Matched(Index(3)));
        let local = claim(Some(FOUNDING_ID), true);
        let admits = |sender, body| local.admits(&sender, body);
        assert!(
            admits(claim(Some(FOUNDING_ID), false), &append),
            "a sender with the same founding ID is admitted"
        );
        assert!(!admits(claim(Some(OTHER), true), &append));
        assert!(!admits(claim(Some(OTHER), true), &response));
        // An initial voter that was down when the cluster was founded.
        assert!(!admits(claim(None, false), &append));
        assert!(admits(claim(None, false), &response));
        // A node without a committed founding ID accepts entries from one that has it.
        assert!(claim(None, false).admits(&local, &append));
        assert!(claim(Some(OTHER), false).admits(&local, &append));
        assert!(local.contradicts(&claim(Some(OTHER), true)));
        assert!(!local.contradicts(&claim(Some(OTHER), false)));
        assert!(!local.contradicts(&local));
        assert!(local.is_foreign_to(&claim(Some(OTHER), false)));
        assert!(!local.is_foreign_to(&claim(None, false)) && !local.is_foreign_to(&local));
    }

    #[test]
    fn different_copies_have_different_fingerprints() {
        let cluster = founded(FOUNDING_ID);
        assert_eq!(cluster.fingerprint(), cluster.clone().fingerprint());
        let mut later = cluster.clone();
        let level = Command::SetFeatureLevel { level: 2 };
        let _ = later.apply(Index(3), &level);
        assert_eq!(
            cluster.fingerprint(),
            later.fingerprint(),
            "only the log index differs"
        );
        assert_ne!(cluster.fingerprint(), Cluster::default().fingerprint());
    }
}
