//! Reads request frames from a connection: a four-byte length, then the request.
//!
//! Memory is acquired before it is filled: all at once for a frame of up to [`FIRST_GRANT_LEN`], and
//! piece by piece for a longer one, so a client that announces a large frame and sends little holds
//! little. Two readers that each hold part of the budget and wait for more would deadlock. A reader
//! that gets no memory for its next piece therefore waits for the shard's single overdraft
//! ([`KafkaShard::overdraft`]), which lets it finish its frame. The requests of a shard thus hold
//! at most the memory budget plus one frame.
//!
//! [`KafkaShard::overdraft`]: crate::KafkaShard

use std::io;
use std::rc::Rc;
use std::time::Instant;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use futures_lite::future::or;
use millrace_kafka::ApiKey;
use millrace_net::{ReadBuffer, TcpConnection, TimeSlice};
use millrace_shard::budget::{BudgetError, Permit};
use millrace_shard::metrics::Counter;
use millrace_shard::shard::Shard;
use millrace_shard::stall::{HeldMemory, Watch};

use super::ProduceBuffers;
use crate::KafkaShard;
use crate::groups::is_single_member_api;
use crate::listener::{ServedListener, TlsMismatch};

/// Bytes per read while the frame length is unknown: enough for several requests without records.
/// At most this much of a longer frame is copied again, into the frame's own buffer.
pub(super) const READ_LEN: usize = 8 << 10;

/// Bytes read past the end of a frame. They include the next frame's length, so a pipelining client
/// costs one system call per frame. A larger value would mean more copying.
const READ_AHEAD_LEN: usize = 256;

/// Bytes of a frame that are acquired at once: a 64 KiB batch, the largest that many clients send,
/// plus overhead. Small relative to a shard's memory, because any client can announce this much.
const FIRST_GRANT_LEN: usize = 72 << 10;

/// Maximum size of a request that has no records and is not stored as one. The largest known case
/// is a sessionless Fetch for 200,000 partitions.
const MAX_LEN_WITHOUT_RECORDS: usize = 16 << 20;

/// Maximum size of a group member's request, which is not charged to any budget while it waits for
/// other members. Kafka cannot store a group whose member metadata exceeds 1 MiB in total.
const MAX_MEMBER_REQUEST_LEN: usize = 2 << 20;

/// Address space reserved for a frame before it arrives. A longer frame grows in place.
const RESERVED: usize = 1 << 20;

/// Maximum request size before authentication. Only a token with many groups exceeds 4 KiB.
const MAX_UNAUTHENTICATED_LEN: usize = 64 << 10;

/// Size of the length prefix.
const PREFIX_LEN: usize = 4;

/// The authentication state of a frame's sender.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Sender {
    /// A client that is authenticated or does not need to be.
    Admitted,
    /// A client that has yet to authenticate. Its frames must be short, and only received bytes
    /// take memory.
    Unauthenticated,
}

/// The bytes of a complete request.
pub(super) struct Frame {
    pub(super) bytes: Bytes,
    /// The memory permit for `bytes`.
    pub(super) memory: Memory,
    /// When it reached the machine.
    pub(super) arrived_at: Instant,
    /// When its first bytes were seen.
    pub(super) started_at: Instant,
    /// When its last byte arrived.
    pub(super) received_at: Instant,
}

/// Memory of a frame, held until its request is answered.
pub(crate) struct Memory {
    _grants: Permit,
    _overdraft: Option<Permit>,
}

/// The reason why reading has stopped.
#[derive(Debug, thiserror::Error)]
pub(super) enum ReadEnd {
    /// The connection broke.
    #[error(transparent)]
    Broken(#[from] io::Error),
    /// The client's use of TLS does not match the listener.
    #[error(transparent)]
    Tls(#[from] TlsMismatch),
    /// The client disconnected in the middle of a frame.
    #[error("the connection ended in the middle of a frame")]
    Truncated,
    /// A throttled client has kept sending, and its unread requests are about to time out.
    #[error("requests have waited too long for the client's quota")]
    Backlog,
    /// The frame length is negative or too large.
    #[error("a frame of {0} bytes is not between 0 and socket.request.max.bytes")]
    Length(i32),
    /// The frame exceeds the size limit of its API.
    #[error("a request of {len} bytes is too large for API {api}")]
    TooLong {
        /// The API key.
        api: i16,
        /// The frame's length.
        len: usize,
    },
    /// The frame exceeds the shard's entire memory budget.
    #[error(transparent)]
    Memory(#[from] BudgetError),
    /// The client did not authenticate in time.
    #[error("the client did not authenticate in time")]
    LoginTimeout,
    /// The client is slow, and other requests need the memory that it holds.
    #[error("the client stalled during a request whose memory other clients need")]
    Stalled,
}

/// Reads the frames of one connection within the shard's memory budget.
pub(super) struct Frames<'a> {
    shard: &'a Rc<Shard>,
    socket: &'a TcpConnection,
    listener: &'a ServedListener,
    watch: Rc<Watch>,
    /// Received bytes that are not yet part of a frame.
    pending: BytesMut,
    /// Whether the last read was short. Waiting for readiness is then cheaper than reading again.
    is_drained: bool,
    /// When the previous frame reached the machine.
    last_arrival: Option<Instant>,
    time_slice: TimeSlice,
}

impl<'a> Frames<'a> {
    /// Creates a reader. `pending` holds bytes that were already read from the socket.
    pub(super) fn new(
        shard: &'a Rc<Shard>,
        socket: &'a TcpConnection,
        listener: &'a ServedListener,
        pending: BytesMut,
    ) -> Self {
        Self {
            shard,
            socket,
            listener,
            watch: shard.stalls().watch(),
            pending,
            is_drained: false,
            last_arrival: None,
            time_slice: TimeSlice::default(),
        }
    }

    /// Waits for the first bytes of the next frame, or for the end of the stream.
    pub(super) async fn first_bytes(&mut self) -> Result<(), ReadEnd> {
        if self.pending.is_empty() {
            self.release_buffer();
            self.read_pending().await?;
        }
        Ok(())
    }

    /// Returns the number of bytes that were read from the socket ahead of the next frame.
    pub(super) fn buffered(&self) -> usize {
        self.pending.len()
    }

    /// Returns the API key of the next request as soon as it has arrived, or `None` at the end of
    /// the stream.
    pub(super) async fn next_api(&mut self) -> Result<Option<i16>, ReadEnd> {
        const API_LEN: usize = 2;
        while self.pending.len() < PREFIX_LEN + API_LEN {
            if self.read_pending().await? == 0 {
                return Ok(None);
            }
        }
        let api = [self.pending[PREFIX_LEN], self.pending[PREFIX_LEN + 1]];
        Ok(Some(i16::from_be_bytes(api)))
    }

    /// Returns the next frame, or `None` at the end of the stream.
    pub(super) async fn next(&mut self, sender: Sender) -> Result<Option<Frame>, ReadEnd> {
        self.time_slice.proceed().await;
        while self.pending.len() < PREFIX_LEN {
            match self.pending.is_empty() {
                true => self.release_buffer(),
                false => self.watch.begin_once(),
            }
            if self.read_pending().await? == 0 {
                return match self.pending.is_empty() {
                    true => Ok(None),
                    false => Err(ReadEnd::Truncated),
                };
            }
        }
        if !self.socket.has_tls()
            && let Some(identity) = self.listener.tls_for(self.shard, &self.pending)?
        {
            self.socket.start_tls(&identity, self.pending.split())?;
            // The bytes already read still have to be decrypted.
            self.is_drained = false;
            return Box::pin(self.next(sender)).await;
        }
        let started_at = millrace_runtime::now();
        let len = self.take_prefix(sender)?;
        let arrived_at = self.arrival(len, started_at);
        self.last_arrival = Some(arrived_at);
        while sender == Sender::Unauthenticated && self.pending.len() < len {
            if self.read_pending().await? == 0 {
                return Err(ReadEnd::Truncated);
            }
        }
        let (bytes, memory) = self.body(len).await?;
        self.watch.finish();
        self.socket.record_read(len);
        let received = (PREFIX_LEN + len) as u64;
        self.shard.metrics().add(Counter::KafkaBytesIn, received);
        Ok(Some(Frame {
            bytes,
            memory,
            arrived_at,
            started_at,
            received_at: millrace_runtime::now(),
        }))
    }

    /// Returns `frame`, which must be the last one read, and the bytes received after it, for the
    /// shard that takes over the connection.
    pub(super) fn unprocessed(&mut self, frame: &Bytes) -> BytesMut {
        let len = i32::try_from(frame.len()).expect("a frame's length fits in 31 bits");
        let mut unprocessed =
            BytesMut::with_capacity(PREFIX_LEN + frame.len() + self.pending.len());
        unprocessed.put_i32(len);
        unprocessed.extend_from_slice(frame);
        unprocessed.extend_from_slice(&self.pending);
        unprocessed
    }

    /// Returns when the frame whose length was just read reached the machine.
    ///
    /// Frames that are read together have the timestamp of the last one. If they accumulated in a
    /// pause of the shard, they are assumed to have arrived at an even rate.
    fn arrival(&self, len: usize, now: Instant) -> Instant {
        let Some(newest) = self.socket.arrival().filter(|at| *at <= now) else {
            return now;
        };
        let Some(start) = self.shard.pause_start(newest, now) else {
            return newest;
        };
        let start = self
            .last_arrival
            .map_or(start, |last| last.clamp(start, newest));
        let buffered = self.pending.len() + self.socket.buffered();
        let share = len as f64 / buffered.max(len).max(1) as f64;
        start + (newest - start).mul_f64(share)
    }

    fn take_prefix(&mut self, sender: Sender) -> Result<usize, ReadEnd> {
        let declared = self.pending.get_i32();
        let limit = self.shard.config().socket_request_max_bytes.as_usize();
        let limit = match sender {
            Sender::Admitted => limit,
            Sender::Unauthenticated => limit.min(MAX_UNAUTHENTICATED_LEN),
        };
        match usize::try_from(declared) {
            Ok(len) if len <= limit => Ok(len),
            _ => Err(ReadEnd::Length(declared)),
        }
    }

    /// Reads the body of a frame of `len` bytes.
    async fn body(&mut self, len: usize) -> Result<(Bytes, Memory), ReadEnd> {
        // A connection that has moved from another shard brings buffered bytes with it.
        let buffered_len = self.pending.len().min(self.shard.budget().limit());
        let mut granted = len.min(buffered_len.max(FIRST_GRANT_LEN));
        let mut memory = Memory {
            _grants: self.first_grant(granted).await?,
            _overdraft: None,
        };
        let kafka = self.shard.service::<KafkaShard>();
        if len <= self.pending.len() && len <= READ_LEN {
            // Copy, so that the buffer can be reused while the request is handled.
            let frame = &self.pending[..len];
            let bytes = match frame.starts_with(&ApiKey::Produce.key().to_be_bytes()) {
                true => kafka.produce_buffers().copy_frame(frame),
                false => Bytes::copy_from_slice(frame),
            };
            self.pending.advance(len);
            return Ok((bytes, memory));
        }
        let mut body = kafka.frame_buffer(len.min(self.reservable().max(granted)).min(RESERVED));
        let buffered_len = self.pending.len().min(len);
        body.extend_from_slice(&self.pending[..buffered_len]);
        self.pending.advance(buffered_len);
        self.watch.begin(millrace_runtime::now());
        self.watch.set_memory(HeldMemory::Budget(granted));
        while body.len() < len {
            check_length(&body, len)?;
            if body.len() >= granted {
                granted = self.next_grant(granted, len, &mut memory).await?;
                self.watch.begin(millrace_runtime::now());
                self.watch
                    .set_memory(HeldMemory::Budget(match memory._overdraft {
                        None => granted,
                        // Holding the overdraft blocks all other readers.
                        Some(_) => self.shard.budget().limit(),
                    }));
            }
            let read_len = granted - body.len();
            body.reserve(read_len.min(RESERVED));
            let is_all = granted == len && read_len <= RESERVED;
            let read_ahead = if is_all { READ_AHEAD_LEN } else { 0 };
            if self.read(Some(&mut body), read_len, read_ahead).await? == 0 {
                return Err(ReadEnd::Truncated);
            }
        }
        let bytes = body.freeze();
        kafka.reuse(&bytes);
        Ok((bytes, memory))
    }

    /// How much of a frame may be allocated before it is granted. The allocator hands out pages that are already resident, so under a
    /// memory limit all such allocations together must stay below the budget.
    fn reservable(&self) -> usize {
        let budget = self.shard.budget();
        let is_busy = budget.used() > budget.limit() / (RESERVED / FIRST_GRANT_LEN);
        match is_busy && self.shard.config().budgets.buffers.is_some() {
            true => 0,
            false => RESERVED,
        }
    }

    /// Acquires memory for the start of a frame. Nothing is read until it is granted.
    async fn first_grant(&mut self, len: usize) -> Result<Permit, ReadEnd> {
        let budget = self.shard.budget();
        if let Some(permit) = budget.try_acquire(len)? {
            return Ok(permit);
        }
        self.shard.metrics().count(Counter::BudgetWaits);
        // Time spent waiting for memory does not count as a client stall.
        self.watch.finish();
        Ok(budget.acquire(len).await?)
    }

    /// Doubles the granted memory, up to `len`. Returns the new total.
    async fn next_grant(
        &self,
        granted: usize,
        len: usize,
        memory: &mut Memory,
    ) -> Result<usize, ReadEnd> {
        if memory._overdraft.is_some() {
            return Ok(len);
        }
        let piece = granted.min(len - granted);
        if let Ok(Some(permit)) = self.shard.budget().try_acquire(piece) {
            memory._grants.absorb(permit);
            return Ok(granted + piece);
        }
        self.shard.metrics().count(Counter::BudgetWaits);
        self.watch.finish();
        memory._overdraft = Some(self.shard.service::<KafkaShard>().overdraft().await?);
        Ok(len)
    }

    /// Gives the empty buffer to the shard, so that an idle connection holds no memory.
    fn release_buffer(&mut self) {
        let buffer = std::mem::take(&mut self.pending);
        if buffer.capacity() > 0 {
            self.buffers().return_read_buffer(buffer);
        }
    }

    fn buffers(&self) -> &ProduceBuffers {
        self.shard.service::<KafkaShard>().produce_buffers()
    }

    async fn read_pending(&mut self) -> Result<usize, ReadEnd> {
        self.read(None, 0, READ_LEN).await
    }

    /// Reads up to `len` bytes into `body`, if given, and up to `read_ahead` further bytes into
    /// `pending`. Returns 0 only at the end of the stream.
    async fn read(
        &mut self,
        mut body: Option<&mut BytesMut>,
        len: usize,
        read_ahead: usize,
    ) -> Result<usize, ReadEnd> {
        loop {
            if !self.is_drained {
                if body.is_none() && self.pending.capacity() == 0 {
                    self.pending = self.buffers().take_read_buffer();
                }
                self.pending.reserve(read_ahead);
            }
            let pending = ReadBuffer {
                bytes: &mut self.pending,
                len: read_ahead,
            };
            let read = match &mut body {
                _ if std::mem::take(&mut self.is_drained) => None,
                Some(body) => self
                    .socket
                    .try_read([ReadBuffer { bytes: body, len }, pending])?,
                None => self.socket.try_read([pending])?,
            };
            if let Some(read) = read {
                self.is_drained = read < len + read_ahead;
                self.watch.record_transferred(read);
                self.time_slice.proceed().await;
                return Ok(read);
            }
            if body.is_none() && self.pending.is_empty() {
                self.release_buffer();
            }
            let readable = async {
                match body {
                    Some(_) => self.socket.readable_for(len).await,
                    None => self.socket.readable().await,
                }
                Ok(())
            };
            let stalled = async {
                self.watch.stalled().await;
                Err(ReadEnd::Stalled)
            };
            self.time_slice.wait_for(or(readable, stalled)).await?;
        }
    }
}

/// Rejects a frame that is too long for its API. The API key is in the first two bytes.
fn check_length(prefix: &[u8], len: usize) -> Result<(), ReadEnd> {
    let [high, low, ..] = prefix else {
        return Ok(());
    };
    let api = i16::from_be_bytes([*high, *low]);
    let max_len = match ApiKey::from_key(api) {
        // These carry records, or the assignments of a whole group.
        Some(ApiKey::Produce | ApiKey::SyncGroup) => len,
        Some(api) if is_single_member_api(api) => MAX_MEMBER_REQUEST_LEN,
        _ => MAX_LEN_WITHOUT_RECORDS,
    };
    match len <= max_len {
        true => Ok(()),
        false => Err(ReadEnd::TooLong { api, len }),
    }
}
