//! Records whether the process last lacked disk space or file descriptors.
//!
//! A log treats both as a [full disk](crate::disk::DiskError::is_full), because it recovers from them
//! in the same way. The operator's remedies differ, so messages consult this record. It is global,
//! as the descriptors are.

use std::io;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use crate::disk::{is_out_of_descriptors, is_out_of_space};

/// A log that is out of space repeats its write more often than this, so an older failure has ended.
const RETRY_INTERVAL_BOUND: Duration = Duration::from_secs(10);

static SHORTAGES: Mutex<Shortages> = Mutex::new(Shortages {
    space: None,
    descriptors: None,
});

/// When an operation last failed for each reason.
#[derive(Clone, Copy, Debug)]
pub struct Shortages {
    space: Option<Instant>,
    descriptors: Option<Instant>,
}

impl Shortages {
    /// Returns the record of this process.
    pub fn current() -> Self {
        *lock()
    }

    /// Records the error of an operation on a file or socket, if it is a shortage.
    pub fn record(error: &io::Error) {
        if is_out_of_space(error) {
            lock().space = Some(Instant::now());
        } else if is_out_of_descriptors(error) {
            lock().descriptors = Some(Instant::now());
        }
    }

    /// Returns the time since a file or socket last could not be opened for lack of descriptors.
    #[must_use]
    pub fn since_descriptors_ran_out(self) -> Option<Duration> {
        self.descriptors.map(|at| at.elapsed())
    }

    /// Returns whether a disk that counts as full has space, and only descriptors are lacking.
    #[must_use]
    pub fn lacks_only_descriptors(self) -> bool {
        self.descriptors > self.space.map(|at| at + RETRY_INTERVAL_BOUND)
    }
}

fn lock() -> MutexGuard<'static, Shortages> {
    SHORTAGES.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn descriptors_are_the_cause_only_if_space_was_not_lacking_too() {
        let start = Instant::now();
        let at = |seconds: Option<u64>| seconds.map(|it| start + Duration::from_secs(it));
        for (space, descriptors, expected) in [
            (None, None, false),
            (Some(0), None, false),
            (None, Some(0), true),
            (Some(60), Some(0), false),
            (Some(0), Some(1), false),
            (Some(0), Some(60), true),
        ] {
            let (space, descriptors) = (at(space), at(descriptors));
            let shortages = Shortages { space, descriptors };
            assert_eq!(
                shortages.lacks_only_descriptors(),
                expected,
                "{shortages:?}"
            );
        }
    }
}
