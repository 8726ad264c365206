//! Deliberate defects that tests enable to prove that the simulators detect them.

millrace_model::planted_faults! {
    /// The head is written without a condition.
    UnconditionalHead,
    /// A commit with an unknown outcome counts as successful.
    UnknownIsSuccess,
    /// A commit with an unknown outcome counts as failed, and its objects are deleted.
    UnknownIsFailure,
    /// A commit counts as failed if the head is still unchanged, and its objects are deleted.
    UnchangedIsFailure,
    /// The head lists an object whose upload was not confirmed.
    HeadBeforeObject,
    /// Uploaded objects are reported as tiered before their commit.
    EvictionBeforeHead,
    /// Objects are deleted before a committed head has them in its trash.
    DeleteBeforeHead,
    /// The sweep deletes unlisted objects of any term.
    SweepOfAnyTerm,
    /// The sweep treats an unreadable page as empty.
    SweepSkipsPage,
    /// An object lists only the aborted transactions whose markers it contains.
    AbortedOnlyWithMarker,
    /// A key is used again for other bytes.
    ReusedKey,
    /// A leader claims the head of a later leader.
    ClaimIgnoresEpoch,
    /// A leader with a lower log start offset lowers the head's.
    StartFalls,
}
