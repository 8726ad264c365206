//! Creates rings under the limit on locked memory.
//!
//! On recent kernels, rings count against this limit, which all processes of a user share. The
//! kernel releases a ring's memory some time after the ring is closed, so a broker that has just
//! stopped can still hold the memory that its successor needs.

use std::io;
use std::time::Duration;

/// The pauses between attempts. They grow because a failed attempt can also leave closed rings.
const PAUSES_MS: [u64; 4] = [50, 100, 200, 400];

/// Calls `create`, and repeats it for a short time while it fails for lack of memory.
pub(crate) fn retry<T>(mut create: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    for pause in PAUSES_MS {
        match create() {
            Err(error) if error.kind() == io::ErrorKind::OutOfMemory => {
                std::thread::sleep(Duration::from_millis(pause));
            }
            outcome => return outcome,
        }
    }
    create()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the error, if any, and the number of attempts when the first `failures` fail.
    fn attempts(errno: i32, failures: usize) -> (Option<i32>, usize) {
        let mut count = 0;
        let outcome = retry(|| {
            count += 1;
            match count > failures {
                true => Ok(()),
                false => Err(io::Error::from_raw_os_error(errno)),
            }
        });
        (outcome.err().and_then(|error| error.raw_os_error()), count)
    }

    #[test]
    fn only_a_lack_of_memory_is_retried_and_not_forever() {
        assert_eq!(attempts(libc::ENOMEM, 1), (None, 2));
        assert_eq!(attempts(libc::ENOMEM, usize::MAX), (Some(libc::ENOMEM), 5));
        assert_eq!(attempts(libc::EPERM, 1), (Some(libc::EPERM), 1));
    }
}
