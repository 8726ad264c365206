//! The limits on disk usage, and the balance of one broker's directories.

use millrace_model::{LogId, sort};

use super::{DirectoryLoad, LoadReport};

/// Balancing fills a disk up to this fraction.
pub(super) const FILL_LIMIT: f64 = 0.80;

/// Replicas leave a disk above this fraction. The gap to [`FILL_LIMIT`] keeps them from returning.
pub(super) const RELIEF_LIMIT: f64 = 0.85;

/// Decommissioning and the replication of internal topics fill a disk up to this fraction.
pub(super) const REQUIRED_LIMIT: f64 = 0.90;

/// A copy that would end above this fraction is cancelled.
pub(super) const CANCEL_LIMIT: f64 = 0.95;

/// The fractions of two directories that logs occupy may differ by this much.
const DIRECTORY_TOLERANCE: f64 = 0.10;

/// An active segment preallocates about its own size, up to this many bytes.
const MAX_PREALLOCATION: u64 = 24 << 20;

/// Returns the space that a copy of a log of this size can take.
pub(super) fn footprint(bytes: u64) -> f64 {
    bytes as f64 + bytes.min(MAX_PREALLOCATION) as f64
}

/// The move of a replica to another directory of its broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DirectoryMove {
    /// The partition.
    pub log: LogId,
    /// The index of the target directory.
    pub target: u16,
    /// The bytes to copy.
    pub bytes: u64,
}

impl DirectoryLoad {
    /// The entry of a broker that has no directory for new replicas.
    pub const CLOSED: Self = Self {
        index: u16::MAX,
        capacity: 0,
        used: 0,
    };

    /// Returns the bytes that fit below `limit`, which is negative above it.
    pub(super) fn headroom(&self, limit: f64) -> f64 {
        self.capacity as f64 * limit - self.used as f64
    }

    fn fraction(&self, bytes: u64) -> f64 {
        bytes as f64 / self.capacity.max(1) as f64
    }
}

impl LoadReport {
    /// Returns the next move that relieves a nearly full directory or evens out two directories.
    pub fn directory_move(&self, is_movable: impl Fn(LogId) -> bool) -> Option<DirectoryMove> {
        let replicas = |index| self.replicas.iter().filter(move |it| it.directory == index);
        let share = |it: &DirectoryLoad| it.fraction(replicas(it.index).map(|it| it.bytes).sum());
        let mut shares: Vec<_> = self.directories.iter().map(|it| (it, share(it))).collect();
        sort::by(&mut shares, |a, b| a.1.total_cmp(&b.1));
        shares.iter().rev().find_map(|(source, high)| {
            let is_full = source.headroom(RELIEF_LIMIT) < 0.0;
            let mut targets = shares
                .iter()
                .filter(|(_, low)| is_full || high - low > DIRECTORY_TOLERANCE);
            targets.find_map(|(target, low)| {
                let narrows_gap =
                    |bytes| source.fraction(bytes) + target.fraction(bytes) <= high - low;
                let replica = replicas(source.index)
                    .filter(|it| it.bytes > 0 && footprint(it.bytes) <= target.headroom(FILL_LIMIT))
                    .filter(|it| (is_full || narrows_gap(it.bytes)) && is_movable(it.log))
                    .max_by_key(|it| it.bytes)?;
                Some(DirectoryMove {
                    log: replica.log,
                    target: target.index,
                    bytes: replica.bytes,
                })
            })
        })
    }

    /// Returns the bytes that fit below `limit` in whichever directory the broker chooses. It avoids
    /// those above [`CANCEL_LIMIT`] while it has others.
    pub(super) fn headroom(&self, limit: f64) -> f64 {
        let is_candidate = |it: &DirectoryLoad| it.headroom(CANCEL_LIMIT) >= 0.0;
        let has_choice = self.directories.iter().any(is_candidate);
        let candidates = self
            .directories
            .iter()
            .filter(|it| is_candidate(it) || !has_choice);
        candidates
            .map(|it| it.headroom(limit))
            .fold(f64::INFINITY, f64::min)
    }

    /// Returns the bytes by which all directories together exceed `limit`.
    pub(super) fn excess(&self, limit: f64) -> f64 {
        self.directories.iter().map(|it| -it.headroom(limit)).sum()
    }
}
