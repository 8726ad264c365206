//! Faults that tests deliberately plant in the quorum and the metadata to prove that the
//! simulations' checkers detect them.

millrace_model::planted_faults! {
    /// A voter elects a candidate whose log is shorter than its own.
    VoteForShorterLog,
    /// After a restart, a majority elects a leader although another voter has a longer log.
    RestartTrustsMajority,
    /// The in-sync set is changed without checking the partition epoch.
    PartitionEpochNotChecked,
    /// A fenced replica may enter the in-sync set.
    FencedInSync,
    /// A new leader reuses the previous leader epoch.
    ReusedLeaderEpoch,
    /// Any active replica is elected, whether in sync or not.
    UncleanElection,
    /// A voter whose broker is being decommissioned keeps voting.
    DecommissionedBrokerVotes,
    /// The quorum membership changes again before the previous change is committed.
    OverlappingMembershipChanges,
    /// A broker with a disk fault keeps its leaderships and stays in sync.
    DiskFaultIgnored,
    /// A replica that is recreated after the loss of its directory stays eligible for election.
    LostReplicaStaysEligible,
}
