//! What tells two clusters apart that carry one id.
//!
//! An id is configured, so two groups of brokers can each found a cluster under the same one. Their logs then
//! look alike to the quorum, which compares places and terms and not what stands there. So each cluster has
//! a [`Founding`]: drawn by the first leader, replicated like everything else, and never changed.
//!
//! It is kept as a setting of all brokers, [`FOUNDING_SETTING`]: versions that know nothing of it store and
//! replicate it all the same. A cluster that they founded has none until a later version leads it.
//!
//! A broker states its [`FoundingClaim`] wherever it meets another. **Invariant:** whoever has applied a founding takes
//! no vote, no entry and no member from a broker that claims another.

use std::fmt;

use millrace_model::{BrokerId, IncarnationId};

use super::{Cluster, ClusterTopic, Command, ConfigChange, ConfigOwner, LARGE_METADATA, Partition};
use crate::quorum::{Body, Index};

/// The setting of all brokers that holds the founding. It cannot be altered.
pub const FOUNDING_SETTING: &str = "cluster.founding";

/// Bytes of a [`FoundingClaim`].
pub const CLAIM_LEN: usize = 32;

/// The identity of one founding: that of the run of the broker that gave it.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, Hash, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize,
)]
pub struct Founding([u8; 16]);

/// What a broker knows of the founding of its cluster.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize,
)]
pub struct FoundingClaim {
    /// The founding in its log.
    pub founding: Option<Founding>,
    /// Whether that is committed, and so cannot become another.
    pub is_committed: bool,
}

/// A broker's copy of the metadata, in a few numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct MetadataSummary {
    /// Of which founding it is.
    pub claim: FoundingClaim,
    /// The last record that is in it.
    pub applied: u64,
    /// [`Cluster::fingerprint`]: copies of one founding with the same last record have the same.
    pub fingerprint: u64,
    /// Topics in it.
    pub topics: u32,
    /// Brokers in it.
    pub brokers: u32,
    /// Who leads the quorum, as far as the broker knows.
    pub leader: Option<BrokerId>,
}

impl Founding {
    /// The founding by a broker in this run. A run founds once: what it has founded stands in its data directory.
    #[must_use]
    pub const fn by(incarnation: IncarnationId) -> Self {
        Self(incarnation.0)
    }

    fn parse(text: &str) -> Option<Self> {
        let is_hex = text.len() == 32 && text.bytes().all(|it| it.is_ascii_hexdigit());
        let number = u128::from_str_radix(text, 16).ok().filter(|_| is_hex)?;
        Some(Self(number.to_be_bytes()))
    }
}

impl fmt::Display for Founding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", u128::from_be_bytes(self.0))
    }
}

impl FoundingClaim {
    /// Whether the two belong to clusters that can never become one.
    #[must_use]
    pub fn contradicts(&self, other: &Self) -> bool {
        self.is_committed && other.is_committed && self.founding != other.founding
    }

    /// Whether one of the two may not join the other's cluster: their logs name different foundings, and one of them
    /// is there for good. It may not know yet that its own is, too: after a start, what is committed has to be learned anew.
    #[must_use]
    pub fn is_foreign_to(&self, other: &Self) -> bool {
        let differ =
            matches!((self.founding, other.founding), (Some(one), Some(two)) if one != two);
        differ && (self.is_committed || other.is_committed)
    }

    /// Whether a node of the quorum that claims this takes a message of one that claims `sender`.
    ///
    /// Who has applied a founding hears of others only answers, unless their log has it, too: whoever lacks what is
    /// committed can neither lead nor be elected. Who has applied none yet hears everybody.
    #[must_use]
    pub fn admits(&self, sender: &Self, body: &Body) -> bool {
        if !self.is_committed || self.founding == sender.founding {
            return true;
        }
        let is_answer = matches!(
            body,
            Body::PreVoteAnswer { .. }
                | Body::VoteAnswer { .. }
                | Body::AppendAnswer(_)
                | Body::SnapshotAnswer { .. }
        );
        is_answer && !sender.is_committed
    }

    /// The claim as bytes: the founding (16), whether there is one, whether it is settled, and zeros.
    #[must_use]
    pub fn to_bytes(&self) -> [u8; CLAIM_LEN] {
        let mut bytes = [0; CLAIM_LEN];
        if let Some(Founding(founding)) = self.founding {
            bytes[..16].copy_from_slice(&founding);
            bytes[16] = 1;
        }
        bytes[17] = u8::from(self.is_committed);
        bytes
    }

    /// The claim that these bytes are. What later versions add behind it is passed over.
    #[must_use]
    pub fn from_bytes(bytes: &[u8; CLAIM_LEN]) -> Self {
        let (founding, rest) = bytes.split_first_chunk().expect("a claim is longer");
        let founding = (rest[0] == 1).then_some(Founding(*founding));
        Self {
            founding,
            is_committed: founding.is_some() && rest[1] == 1,
        }
    }
}

impl Command {
    /// Gives the cluster its founding.
    #[must_use]
    pub fn name_founding(founding: Founding) -> Self {
        Self::AlterConfigs {
            owner: ConfigOwner::AllBrokers,
            changes: vec![ConfigChange {
                name: FOUNDING_SETTING.to_owned(),
                value: Some(founding.to_string()),
            }],
        }
    }

    /// The founding that this command gives the cluster, if it does; `Some(None)` if it would take it away.
    #[must_use]
    pub fn named_founding(&self) -> Option<Option<Founding>> {
        let Self::AlterConfigs { owner, changes } = self else {
            return None;
        };
        let is_it = |change: &&ConfigChange| {
            *owner == ConfigOwner::AllBrokers && change.name == FOUNDING_SETTING
        };
        let change = changes.iter().rfind(is_it)?;
        Some(change.value.as_deref().and_then(Founding::parse))
    }
}

impl Cluster {
    /// The founding of the cluster. One that an earlier version founded has none at first.
    #[must_use]
    pub fn founding(&self) -> Option<Founding> {
        let settings = self.configs(ConfigOwner::AllBrokers);
        let founding = settings.iter().find(|it| it.name == FOUNDING_SETTING)?;
        Founding::parse(&founding.value)
    }

    /// A number that is the same for two copies of the metadata that say the same of brokers, topics, their settings
    /// and partitions, and another for all others but by rare chance.
    #[must_use]
    pub fn fingerprint(&self) -> u64 {
        let mut print = Fingerprint::new();
        print.number(u64::from(self.feature_level));
        print.number(self.next_producer_id.cast_unsigned());
        for broker in self.brokers() {
            print.number(u64::from(broker.id.0));
            print.number(broker.epoch.0);
            print.bytes(&broker.incarnation.0);
        }
        self.access.print(|bytes| print.bytes(bytes));
        if self.feature_level >= LARGE_METADATA {
            // Brokers compare their copies periodically, which must not visit every topic.
            print.number(self.tally.checksum());
            return print.0;
        }
        for topic in self.topics() {
            print.topic(topic);
            topic.partitions.iter().for_each(|it| print.partition(it));
        }
        print.0
    }

    /// This copy in a few numbers.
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
    /// The last record that is in the copy.
    #[must_use]
    pub const fn applied(&self) -> Index {
        Index(self.applied)
    }
}

/// FNV-1a: the same in every version and on every machine, which no hasher of the standard library promises.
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
    use crate::quorum::Appended;

    const ONE: Founding = Founding([1; 16]);
    const OTHER: Founding = Founding([2; 16]);

    fn claim(founding: Option<Founding>, is_committed: bool) -> FoundingClaim {
        FoundingClaim {
            founding,
            is_committed,
        }
    }

    fn founded(by: Founding) -> Cluster {
        let mut cluster = Cluster::default();
        let found = Command::Found {
            cluster: ClusterId([7; 16]),
            level: 2,
        };
        cluster.apply(Index(1), &found).unwrap();
        assert_eq!(cluster.founding(), None);
        cluster
            .apply(Index(2), &Command::name_founding(by))
            .unwrap();
        cluster
    }

    #[test]
    fn a_founding_is_kept_with_the_metadata() {
        let cluster = founded(ONE);
        assert_eq!(cluster.founding(), Some(ONE));
        let restored = Cluster::from_snapshot(&cluster.to_snapshot()).unwrap();
        assert_eq!(restored.founding(), Some(ONE));
        assert_eq!(
            Command::name_founding(ONE).named_founding(),
            Some(Some(ONE))
        );
        assert_eq!(Founding::parse(&"+1".repeat(16)), None);
    }

    #[test]
    fn a_claim_has_one_form() {
        for it in [
            claim(None, false),
            claim(Some(ONE), false),
            claim(Some(OTHER), true),
        ] {
            assert_eq!(FoundingClaim::from_bytes(&it.to_bytes()), it);
        }
        let bytes = claim(Some(ONE), true).to_bytes();
        assert_eq!(bytes[..18], [1; 18]);
        assert_eq!(bytes[18..], [0; 14]);
    }

    #[test]
    fn another_founding_is_neither_followed_nor_elected() {
        let append = Body::Append {
            previous: Index(3),
            previous_term: crate::quorum::Term(1),
            commit: Index(3),
            entries: Vec::new(),
        };
        let answer = Body::AppendAnswer(Appended::Matched(Index(3)));
        let own = claim(Some(ONE), true);
        let may = |sender, body| own.admits(&sender, body);
        assert!(
            may(claim(Some(ONE), false), &append),
            "it is about to be told"
        );
        assert!(!may(claim(Some(OTHER), true), &append));
        assert!(!may(claim(Some(OTHER), true), &answer));
        // One of the founders that was away when the cluster was founded.
        assert!(!may(claim(None, false), &append));
        assert!(may(claim(None, false), &answer));
        // Who knows nothing yet learns from whoever does.
        assert!(claim(None, false).admits(&own, &append));
        assert!(claim(Some(OTHER), false).admits(&own, &append));
        assert!(own.contradicts(&claim(Some(OTHER), true)));
        assert!(!own.contradicts(&claim(Some(OTHER), false)));
        assert!(!own.contradicts(&own));
        assert!(own.is_foreign_to(&claim(Some(OTHER), false)));
        assert!(!own.is_foreign_to(&claim(None, false)) && !own.is_foreign_to(&own));
    }

    #[test]
    fn copies_that_differ_have_other_fingerprints() {
        let one = founded(ONE);
        assert_eq!(one.fingerprint(), one.clone().fingerprint());
        let mut grown = one.clone();
        let level = Command::SetFeatureLevel { level: 2 };
        let _ = grown.apply(Index(3), &level);
        assert_eq!(
            one.fingerprint(),
            grown.fingerprint(),
            "nothing is different but the place"
        );
        assert_ne!(one.fingerprint(), Cluster::default().fingerprint());
    }
}
