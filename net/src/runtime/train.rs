//! Joins a connection's consecutive transmits into one *train*: datagrams of equal length that the
//! kernel takes in one system call (GSO).
//!
//! quinn passes at most [`MAX_TRAIN_PACKETS`] packets at once, which at an MTU of 1500 is less than
//! a quarter of what the kernel accepts. Most of the kernel's cost, on both ends, is per train.
//! Transmits that are shorter, or too long to be joined, are not copied here.

use std::net::{IpAddr, SocketAddr};

use millrace_wire::{MAX_DATAGRAM_LEN, MAX_TRAIN_PACKETS};
use quinn::udp::{EcnCodepoint, Transmit};

/// Maximum bytes in a train, which peers receive at once when they use the longest datagrams.
const MAX_LEN: usize = MAX_TRAIN_PACKETS * MAX_DATAGRAM_LEN as usize;

/// The limit of older kernels, `UDP_MAX_SEGMENTS`.
const MAX_SEGMENTS: usize = 64;

/// Datagrams that have not been passed to the kernel yet.
#[derive(Default)]
pub(super) struct Train {
    /// `None` if the train is empty.
    header: Option<Header>,
    contents: Vec<u8>,
    is_open: bool,
}

/// What the datagrams of a train have in common. Only the last may be shorter than `segment_size`.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Header {
    destination: SocketAddr,
    ecn: Option<EcnCodepoint>,
    src_ip: Option<IpAddr>,
    segment_size: usize,
}

impl Train {
    /// Appends `transmit` if it can continue or start the train, and returns whether it did.
    pub(super) fn try_push(&mut self, transmit: &Transmit<'_>) -> bool {
        let len = transmit.contents.len();
        let size = self.header.map_or(0, |it| it.segment_size);
        let header = Header {
            destination: transmit.destination,
            ecn: transmit.ecn,
            src_ip: transmit.src_ip,
            segment_size: transmit.segment_size.unwrap_or(len.max(size)),
        };
        // quinn has more to send only after a full transmit.
        let is_full = len == MAX_TRAIN_PACKETS * header.segment_size;
        let limit = MAX_LEN.min(MAX_SEGMENTS * header.segment_size);
        let stays_open = is_full && self.contents.len() + 2 * len <= limit;
        let is_accepted = match self.header {
            Some(current) => {
                self.is_open && current == header && self.contents.len() + len <= limit
            }
            None => stays_open,
        };
        if is_accepted {
            (self.header, self.is_open) = (Some(header), stays_open);
            self.contents.extend_from_slice(transmit.contents);
        }
        is_accepted
    }

    /// Passes the train, if there is one, to `send`. After an error it is kept, but cannot grow.
    pub(super) fn flush<E>(
        &mut self,
        send: impl FnOnce(&Transmit<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        let Some(header) = self.header else {
            return Ok(());
        };
        self.is_open = false;
        send(&Transmit {
            destination: header.destination,
            ecn: header.ecn,
            contents: &self.contents,
            segment_size: Some(header.segment_size),
            src_ip: header.src_ip,
        })?;
        self.header = None;
        self.contents.clear();
        Ok(())
    }

    /// Returns whether the train has started and has room for another full transmit.
    pub(super) fn is_open(&self) -> bool {
        self.is_open
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SIZE: usize = 1400;
    const FULL: usize = MAX_TRAIN_PACKETS * SIZE;

    fn push(train: &mut Train, port: u16, len: usize, segment_size: Option<usize>) -> bool {
        train.try_push(&Transmit {
            destination: SocketAddr::from(([127, 0, 0, 1], port)),
            ecn: None,
            contents: &vec![0; len],
            segment_size,
            src_ip: None,
        })
    }

    fn flushed_len(train: &mut Train) -> usize {
        let mut len = 0;
        let flushed = train.flush(|transmit| {
            len = transmit.contents.len();
            Ok::<(), ()>(())
        });
        assert_eq!(flushed, Ok(()));
        len
    }

    #[test]
    fn short_and_long_transmits_start_no_train() {
        let mut train = Train::default();
        assert!(!push(&mut train, 1, SIZE, None));
        assert!(!push(&mut train, 1, FULL - 1, Some(SIZE)));
        assert!(!push(&mut train, 1, MAX_LEN, Some(MAX_DATAGRAM_LEN.into())));
        assert_eq!(flushed_len(&mut train), 0);
    }

    #[test]
    fn a_train_stays_within_the_kernel_limits() {
        for (size, transmits) in [(SIZE, 4), (100, 6)] {
            let (mut train, len) = (Train::default(), MAX_TRAIN_PACKETS * size);
            while push(&mut train, 1, len, Some(size)) {}
            assert_eq!(flushed_len(&mut train), transmits * len);
        }
    }

    #[test]
    fn only_the_last_datagram_may_differ_in_length() {
        let mut train = Train::default();
        assert!(push(&mut train, 1, FULL, Some(SIZE)));
        assert!(!push(&mut train, 2, FULL, Some(SIZE)));
        assert!(!push(&mut train, 1, SIZE + 1, None));
        assert!(!push(&mut train, 1, 200, Some(100)));
        assert!(push(&mut train, 1, 100, None));
        assert!(!push(&mut train, 1, 100, None));
        assert_eq!(flushed_len(&mut train), FULL + 100);
    }

    #[test]
    fn a_train_is_kept_while_the_send_buffer_is_full() {
        let mut train = Train::default();
        assert!(push(&mut train, 1, FULL, Some(SIZE)));
        assert_eq!(train.flush(|_| Err(())), Err(()));
        assert!(!push(&mut train, 1, FULL, Some(SIZE)));
        assert_eq!(flushed_len(&mut train), FULL);
        assert_eq!(flushed_len(&mut train), 0);
    }
}
