//! The faults that can be planted in any of the product's crates.

use millrace_delays::planted as delays;
use millrace_engine::planted as engine;
use millrace_groups::planted as groups;
use millrace_queues::planted as queues;
use millrace_replication::partition::planted as replicas;
use millrace_replication::planted as metadata;
use millrace_storage::planted as storage;
use millrace_transactions::planted as transactions;

/// The names that `--plant` had in earlier releases, and the current ones.
const ALIASES: &[(&str, &str)] = &[
    ("AbortedOffsetsCount", "AbortedOffsetsCommitted"),
    ("AnswerBeforeWritten", "ResponseBeforeWrite"),
    ("BlindAlterPartition", "PartitionEpochNotChecked"),
    ("EndOfFollowerTold", "FollowerReportsEndOffset"),
    ("HastyDeletion", "TombstoneRemovedEarly"),
    ("HastyMarker", "MarkerAckBeforeCommit"),
    ("HastyMarkers", "MarkersRemovedEarly"),
    ("HastyMembership", "OverlappingMembershipChanges"),
    ("HastyStableOffset", "StableOffsetBeforeCommit"),
    ("JournalLifeRepeats", "JournalGenerationRepeats"),
    ("JournalOutlivesCut", "JournalOutlivesTruncation"),
    ("JournaledTakenBack", "JournaledFramesRolledBack"),
    ("LastLettersIgnored", "DuplicateDeadLetters"),
    ("LeaverVotes", "DecommissionedBrokerVotes"),
    ("PauseWithoutEnd", "ExpiredBackoffKept"),
    ("QuietCountsAsLag", "IdleTimeCountsAsLag"),
    ("RefusedMarkerIsDone", "RejectedMarkerNotRetried"),
];

macro_rules! places {
    ($($variant:ident: $place:ident,)+) => {
        /// A fault in any crate. Faults are planted per thread, at most one in each crate.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[allow(missing_docs, reason = "the variants are named after the crates")]
        pub enum Planted {
            $($variant($place::Planted),)+
        }

        impl Planted {
            /// Returns the fault with this name.
            ///
            /// # Errors
            /// A message that lists the known faults if the name is unknown.
            pub fn by_name(name: &str) -> Result<Self, String> {
                let mut names = Vec::new();
                $(for fault in $place::Planted::ALL {
                    let fault_name = format!("{fault:?}");
                    if fault_name == name || ALIASES.contains(&(name, &fault_name)) {
                        return Ok(Self::$variant(*fault));
                    }
                    names.push(fault_name);
                })+
                Err(format!("expected one of {}", names.join(", ")))
            }

            /// Plants the fault in the current thread.
            pub fn plant(self) {
                match self {
                    $(Self::$variant(fault) => $place::plant(Some(fault)),)+
                }
            }
        }
    };
}

places! {
    Delays: delays,
    Queues: queues,
    Engine: engine,
    Groups: groups,
    Replicas: replicas,
    Metadata: metadata,
    Storage: storage,
    Transactions: transactions,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_alias_names_a_fault() {
        for (alias, _) in ALIASES {
            assert!(Planted::by_name(alias).is_ok(), "{alias}");
        }
    }
}
