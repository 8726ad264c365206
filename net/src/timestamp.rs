//! The kernel's receive timestamps (`SO_TIMESTAMPNS`), converted to the monotonic clock.
//!
//! The kernel uses the wall clock. A packet is never dated before the detection of that clock's
//! last step, so a step can hide a wait but cannot invent one.

use std::cell::Cell;
use std::os::fd::AsRawFd;
use std::time::{Duration, Instant};

/// The clocks are slewed alike, so a larger change of their difference is a step.
const MIN_STEP: Duration = Duration::from_micros(200);

/// Aligned space for the control messages of one packet: timestamp, GRO, destination and ECN.
pub(crate) type ControlBuffer = [u64; 24];

thread_local! {
    /// The first reading after the last step.
    static REFERENCE: Cell<Clocks> = Cell::new(Clocks::read());
}

/// A simultaneous reading of both clocks.
#[derive(Clone, Copy)]
pub(crate) struct Clocks {
    monotonic: Instant,
    wall: Duration,
}

impl Clocks {
    /// Returns the reading against which timestamps are converted now.
    pub(crate) fn reference() -> Self {
        let reference = REFERENCE.get();
        // A preemption between the two clocks resembles a step, but does not repeat.
        if Self::read().has_stepped(reference) && Self::read().has_stepped(reference) {
            REFERENCE.set(Self::read());
        }
        REFERENCE.get()
    }

    fn read() -> Self {
        Self {
            wall: millrace_runtime::wall(),
            monotonic: millrace_runtime::now(),
        }
    }

    /// Returns when a received message arrived. After a backward step, this may be in the future.
    ///
    /// # Safety
    /// As for [`control`].
    pub(crate) unsafe fn arrival(self, message: &libc::msghdr) -> Option<Instant> {
        // SAFETY: the caller guarantees the message, and a `timespec` consists of integers.
        let time: libc::timespec =
            unsafe { control(message, libc::SOL_SOCKET, libc::SCM_TIMESTAMPNS)? };
        self.convert(Duration::new(
            time.tv_sec.try_into().ok()?,
            time.tv_nsec.try_into().ok()?,
        ))
    }

    fn convert(self, wall: Duration) -> Option<Instant> {
        self.monotonic.checked_add(wall.saturating_sub(self.wall))
    }

    fn has_stepped(self, since: Self) -> bool {
        self.wall
            .abs_diff(since.wall + (self.monotonic - since.monotonic))
            > MIN_STEP
    }
}

/// Requests timestamps for a socket and the connections that it accepts.
pub(crate) fn enable(socket: &impl AsRawFd) {
    // The reference must precede the first packet.
    Clocks::reference();
    let enabled = 1_i32;
    // SAFETY: the option's value is an int of four bytes, which lives until the call returns.
    let result = unsafe {
        libc::setsockopt(
            socket.as_raw_fd(),
            libc::SOL_SOCKET,
            libc::SO_TIMESTAMPNS,
            (&raw const enabled).cast(),
            4,
        )
    };
    if result != 0 {
        let error = std::io::Error::last_os_error();
        tracing::warn!(%error, "receive timestamps are unavailable, so the socket stage is zero");
    }
}

/// Returns the value of a control message, if it is present.
///
/// # Safety
/// The kernel has filled in `message`, its control buffer is live, and any bytes are a valid `T`.
pub(crate) unsafe fn control<T>(
    message: &libc::msghdr,
    level: libc::c_int,
    kind: libc::c_int,
) -> Option<T> {
    // SAFETY: the macros stay within the control buffer, and the length of the value is checked.
    unsafe {
        let mut next = libc::CMSG_FIRSTHDR(message);
        while let Some(header) = next.as_ref() {
            let is_complete = header.cmsg_len >= size_of::<libc::cmsghdr>() + size_of::<T>();
            if (header.cmsg_level, header.cmsg_type) == (level, kind) && is_complete {
                return Some(libc::CMSG_DATA(next).cast::<T>().read_unaligned());
            }
            next = libc::CMSG_NXTHDR(message, next);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_of_the_wall_clock_adds_no_wait() {
        let (now, hour) = (Clocks::read(), Duration::from_secs(3600));
        for wall in [now.wall - hour, now.wall + hour] {
            REFERENCE.set(Clocks { wall, ..now });
            let reference = Clocks::reference();
            assert!(reference.convert(wall).unwrap() >= now.monotonic);
            assert_eq!(reference.convert(now.wall), Some(reference.monotonic));
        }
    }

    #[test]
    fn a_message_without_a_timestamp_has_no_arrival() {
        // SAFETY: an all-zero `msghdr` is valid, and has no control data.
        let arrival = unsafe { Clocks::reference().arrival(&std::mem::zeroed()) };
        assert_eq!(arrival, None);
    }
}
