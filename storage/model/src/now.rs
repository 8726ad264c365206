//! One reading of a broker's clocks.

use crate::Timestamp;

/// The current time, for state machines that both measure durations and store times.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Now {
    /// For timeouts and timers. It never steps and has an arbitrary origin, so it is never stored.
    pub monotonic: Timestamp,
    /// For times that are stored or shown. It can step in either direction.
    pub wall: Timestamp,
    /// The time against which the age of stored data is measured. It is behind `wall` while the
    /// wall clock is in doubt, and otherwise equal to it.
    pub expiry: Timestamp,
}

/// The reading of clocks that all agree.
impl From<Timestamp> for Now {
    fn from(time: Timestamp) -> Self {
        Self {
            monotonic: time,
            wall: time,
            expiry: time,
        }
    }
}
