//! The record headers of delayed delivery. They have a meaning only on topics with
//! `delivery.delay.max.ms` above 0, and their values are ASCII text.

/// Set by a producer: the due time in milliseconds since the Unix epoch.
pub const DELIVER_AT: &str = "millrace-deliver-at";

/// Set by a producer: the delay in milliseconds, from the time at which the leader appends.
pub const DELIVER_AFTER: &str = "millrace-deliver-after";

/// Set by the broker: the offset that the producer received in its acknowledgement.
pub const TICKET: &str = "millrace-ticket";

/// Set by the broker on the last record of a batch: the progress of delivery.
pub const CURSOR: &str = "millrace-cursor";
