//! The limit on open streams per connection. It starts low, because quinn reserves memory for every
//! allowed stream, and grows with use. Clients of earlier releases have one stream per partition, so
//! some need thousands.

use std::cell::Cell;
use std::rc::Rc;

use millrace_net::TransportLimits;
use millrace_net::transport::Connection;
use quinn::VarInt;

/// Maximum streams per connection: enough for every partition of a large topic.
const MAX_STREAMS: u32 = 16 * 1024;

/// The factor by which the limit grows when half of it is in use. A client that opens a thousand
/// streams at once waits for three increases.
const GROWTH: u32 = 4;

/// The stream limit of one connection.
pub(super) struct StreamLimit {
    open: Rc<Cell<u32>>,
    limit: u32,
}

/// Counts as one open stream until it is dropped.
pub(super) struct OpenStream(Rc<Cell<u32>>);

impl StreamLimit {
    pub(super) fn new() -> Self {
        Self {
            open: Rc::default(),
            limit: TransportLimits::broker().streams,
        }
    }

    /// Counts an accepted stream, and raises the limit if half of it is in use.
    pub(super) fn count_stream(&mut self, connection: &Connection) -> OpenStream {
        self.open.set(self.open.get() + 1);
        if self.open.get() >= self.limit / 2 && self.limit < MAX_STREAMS {
            self.limit = (self.limit * GROWTH).min(MAX_STREAMS);
            connection.set_max_concurrent_bi_streams(VarInt::from_u32(self.limit));
        }
        OpenStream(Rc::clone(&self.open))
    }
}

impl Drop for OpenStream {
    fn drop(&mut self) {
        self.0.set(self.0.get() - 1);
    }
}
