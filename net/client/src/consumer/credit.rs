//! Returns the credit of frames to the broker once the application has taken their records.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::channels::Route;

/// The released bytes of a channel or stream, which the session has yet to grant again.
#[derive(Debug)]
pub(super) struct Released {
    route: Route,
    bytes: AtomicUsize,
    /// The session is woken at this many bytes.
    threshold: usize,
}

/// The released bytes of a channel and of its stream.
#[derive(Debug)]
pub(super) struct ChannelCredit {
    pub(super) channel: Released,
    pub(super) stream: Arc<Released>,
}

/// The credit that a frame has used. Dropping it releases that.
#[derive(Debug)]
pub(crate) struct HeldCredit {
    credit: Arc<ChannelCredit>,
    channel_bytes: usize,
    stream_bytes: usize,
}

impl Released {
    /// Credit is granted again when half of `window` has been released.
    pub(super) fn new(route: Route, window: u32) -> Self {
        Self {
            route,
            bytes: AtomicUsize::new(0),
            threshold: window.div_ceil(2) as usize,
        }
    }

    pub(super) fn add(&self, bytes: usize) {
        let before = self.bytes.fetch_add(bytes, Ordering::Relaxed);
        if before < self.threshold && before + bytes >= self.threshold {
            self.route.ring();
        }
    }

    /// Takes the bytes to grant, if there are any.
    pub(super) fn take(&self) -> Option<u32> {
        let bytes = self.bytes.swap(0, Ordering::Relaxed);
        (bytes > 0).then(|| u32::try_from(bytes).unwrap_or(u32::MAX))
    }
}

impl HeldCredit {
    pub(super) fn new(credit: &Arc<ChannelCredit>, bytes: usize) -> Self {
        Self {
            credit: Arc::clone(credit),
            channel_bytes: bytes,
            stream_bytes: bytes,
        }
    }

    pub(super) fn release_stream(&mut self) {
        self.credit
            .stream
            .add(std::mem::take(&mut self.stream_bytes));
    }
}

impl Drop for HeldCredit {
    fn drop(&mut self) {
        self.release_stream();
        self.credit.channel.add(self.channel_bytes);
    }
}
