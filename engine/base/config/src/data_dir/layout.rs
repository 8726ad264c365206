//! The layout versions. Each makes earlier releases reject a directory that they would misread.

/// The initial layout version.
pub(super) const FIRST_LAYOUT: u32 = 1;

/// The layout version from the first transaction on. Earlier releases would treat transactions in
/// the logs as corruption.
pub(super) const LAYOUT_WITH_TRANSACTIONS: u32 = 2;

// Version 3 was set before the first journal, which now sets version 9.

/// The layout version set before the first companion log is created. Earlier releases would ignore
/// these logs and discard their batches in the journals.
pub(super) const LAYOUT_WITH_COMPANIONS: u32 = 4;

/// The layout version set before a second directory is used. Earlier releases would recreate the
/// logs of the other directories empty.
pub(super) const LAYOUT_WITH_DIRECTORIES: u32 = 5;

/// The layout version set before the first segment is evicted to an object store. Earlier releases
/// would take the local start offset for the log start offset.
pub(super) const LAYOUT_WITH_EVICTIONS: u32 = 6;

/// The layout version set before a log first records that eviction is suspended. Earlier releases
/// would take that `log-start` file for damaged, and resume eviction.
pub(super) const LAYOUT_WITH_EVICTION_SUSPENSION: u32 = 7;

/// The layout version from the cluster's first mirror on. Earlier releases would misread compacted
/// batches of Kafka, and treat the metadata log as damaged.
pub(super) const LAYOUT_WITH_MIRRORS: u32 = 8;

/// The layout version set before a log uses the journal without a `log-start` file. Earlier releases
/// would ignore those batches.
pub(super) const LAYOUT_WITH_INITIAL_GENERATION: u32 = 9;

/// The highest version that this release can open.
pub(super) const LAST_LAYOUT: u32 = LAYOUT_WITH_INITIAL_GENERATION;
