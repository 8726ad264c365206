//! Frames out of a connection: four bytes of length, then as many of a request.
//!
//! Memory is asked for before it is filled. A frame of up to [`FIRST_PIECE`] is asked for as a
//! whole, a longer one piece by piece as it arrives, so a client that promises much and sends
//! little holds little. Two who wait for their next piece while each holds what the other needs
//! would wait for ever; so whoever finds no memory for a further piece waits for the shard's one
//! overdraft ([`KafkaShard::overdraft`]), and with it reads its frame to the end. So the shard's
//! requests hold the memory budget and one frame at most.
//!
//! [`KafkaShard::overdraft`]: crate::kafka::KafkaShard

use std::io;
use std::rc::Rc;
use std::time::Instant;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use futures_lite::future::or;
use millrace_kafka::ApiKey;
use millrace_net::tls::TlsError;
use millrace_net::{Room, Stint, TcpConnection};

use crate::budget::{BudgetError, Permit};
use crate::kafka::groups::speaks_for_itself;
use crate::metrics::Counter;
use crate::shard::Shard;
use crate::stall::{Held, Watch};

/// Bytes read at a time while it is not known how long the frame is: a request without records
/// fits, and so do several. Of a longer frame no more than this is copied once more, into the
/// frame's own buffer.
const READ_LEN: usize = 8 << 10;

/// Bytes read behind a frame while it is read to its end: the length of the next one, so that who sends without a pause costs one
/// call a frame. More would be copied once more.
const AHEAD: usize = 256;

/// Bytes of a frame that are asked for as a whole: a batch of 64 KiB, the largest that many clients make, with what is around it.
/// Small beside a shard's memory, for anyone may promise that much.
const FIRST_PIECE: usize = 72 << 10;

/// Bytes of a request that has no records and is not stored as one. The longest that is known: a consumer without a session that names all
/// of its 200,000 partitions.
const LONGEST_WITHOUT_RECORDS: usize = 16 << 20;

/// Bytes of what a member of a group says of itself. While it waits for the others nobody pays for it. Kafka cannot store a group whose members
/// say more than 1 MiB in all.
const LONGEST_OF_A_MEMBER: usize = 2 << 20;

/// Address space that is taken for a frame before it has arrived. A longer one grows in place.
const RESERVED: usize = 1 << 20;

/// Bytes of a request before its client has logged in: only a token with many groups is above 4 KiB.
const LONGEST_OF_A_STRANGER: usize = 64 << 10;

/// Bytes of length before each frame.
const PREFIX_LEN: usize = 4;

/// How a client begins that comes by TLS: a handshake, of any version 3. As a length it is above all that a frame may have.
const TLS_HELLO: [u8; 2] = [0x16, 0x03];

/// Whose frame is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Sender {
    /// A client that has logged in, or need not.
    Known,
    /// One that has to log in. Its frames are short, and only what has arrived of them takes memory.
    Stranger,
}

/// A whole request as bytes.
pub(super) struct Frame {
    pub(super) bytes: Bytes,
    /// The memory that they hold.
    pub(super) memory: Memory,
    /// When its first bytes were seen.
    pub(super) begun: Instant,
    /// When its last byte arrived.
    pub(super) whole: Instant,
}

/// Memory of a frame, held until its request is answered.
pub(crate) struct Memory {
    _pieces: Permit,
    _overdraft: Option<Permit>,
}

/// Why no more frames are read.
#[derive(Debug, thiserror::Error)]
pub(super) enum ReadEnd {
    /// The connection broke.
    #[error(transparent)]
    Broken(#[from] io::Error),
    /// The broker has no certificate to show.
    #[error(transparent)]
    Identity(#[from] TlsError),
    /// The client left in the middle of a frame.
    #[error("the connection ended inside of a frame")]
    CutShort,
    /// A throttled client has kept sending, and its unread requests are about to time out.
    #[error("requests have waited too long for the client's quota")]
    Backlog,
    /// A length that no request may have.
    #[error("a frame of {0} bytes is not between 0 and socket.request.max.bytes")]
    Length(i32),
    /// Only requests with records are as long as that.
    #[error("a request for the API {api} of {len} bytes")]
    TooLong {
        /// The API's number.
        api: i16,
        /// The frame's length.
        len: usize,
    },
    /// The frame is over the shard's whole memory budget.
    #[error(transparent)]
    Memory(#[from] BudgetError),
    /// The client has to log in, and takes too long.
    #[error("the client does not log in")]
    NoLogin,
    /// The client is slow, and others need the memory that it holds.
    #[error("others need the memory of a frame that the client does not finish")]
    Stalled,
}

/// See the module's documentation.
pub(super) struct Frames<'a> {
    shard: &'a Rc<Shard>,
    socket: &'a TcpConnection,
    watch: Rc<Watch>,
    /// What has arrived and is not part of a frame yet.
    pending: BytesMut,
    /// Less was there than would have been read: waiting costs less than another look.
    is_drained: bool,
    stint: Stint,
}

impl<'a> Frames<'a> {
    /// `pending` was read before.
    pub(super) fn new(shard: &'a Rc<Shard>, socket: &'a TcpConnection, pending: BytesMut) -> Self {
        Self {
            shard,
            socket,
            watch: shard.stalls().watch(),
            pending,
            is_drained: false,
            stint: Stint::default(),
        }
    }

    /// Returns when there is something of the next frame, or the client sends no more.
    pub(super) async fn first_bytes(&mut self) -> Result<(), ReadEnd> {
        if self.pending.is_empty() {
            self.pending = BytesMut::new();
            self.read_pending().await?;
        }
        Ok(())
    }

    /// The API of the next request, as soon as that much of it is here. None when the client sends no more.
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

    /// The next frame, or `None` when the client sends no more.
    pub(super) async fn next(&mut self, sender: Sender) -> Result<Option<Frame>, ReadEnd> {
        self.stint.go_on().await;
        while self.pending.len() < PREFIX_LEN {
            match self.pending.is_empty() {
                // Nothing is begun: an idle connection holds no memory.
                true => self.pending = BytesMut::new(),
                false => self.watch.begin_once(),
            }
            if self.read_pending().await? == 0 {
                return match self.pending.is_empty() {
                    true => Ok(None),
                    false => Err(ReadEnd::CutShort),
                };
            }
        }
        if self.pending.starts_with(&TLS_HELLO) && !self.socket.has_tls() {
            let identity = self.shard.kafka().identity(self.shard)?;
            self.socket.begin_tls(&identity, self.pending.split())?;
            // What was read has still to be decrypted.
            self.is_drained = false;
            return Box::pin(self.next(sender)).await;
        }
        let begun = millrace_runtime::now();
        let len = self.take_prefix(sender)?;
        while sender == Sender::Stranger && self.pending.len() < len {
            if self.read_pending().await? == 0 {
                return Err(ReadEnd::CutShort);
            }
        }
        let (bytes, memory) = self.body(len).await?;
        self.watch.done();
        self.socket.heard(len);
        let received = (PREFIX_LEN + len) as u64;
        self.shard.metrics().add(Counter::KafkaBytesIn, received);
        Ok(Some(Frame {
            bytes,
            memory,
            begun,
            whole: millrace_runtime::now(),
        }))
    }

    /// What was read and not served, if `frame` is the last that was: for who goes on in another place.
    pub(super) fn unserved(&mut self, frame: &Bytes) -> BytesMut {
        let len = i32::try_from(frame.len()).expect("a frame has stated its length in 31 bits");
        let mut unserved = BytesMut::with_capacity(PREFIX_LEN + frame.len() + self.pending.len());
        unserved.put_i32(len);
        unserved.extend_from_slice(frame);
        unserved.extend_from_slice(&self.pending);
        unserved
    }

    fn take_prefix(&mut self, sender: Sender) -> Result<usize, ReadEnd> {
        let stated = self.pending.get_i32();
        let limit = self.shard.config().socket_request_max_bytes.as_usize();
        let limit = match sender {
            Sender::Known => limit,
            Sender::Stranger => limit.min(LONGEST_OF_A_STRANGER),
        };
        match usize::try_from(stated) {
            Ok(len) if len <= limit => Ok(len),
            _ => Err(ReadEnd::Length(stated)),
        }
    }

    /// The body of a frame of `len` bytes.
    async fn body(&mut self, len: usize) -> Result<(Bytes, Memory), ReadEnd> {
        // What is here already: a connection that moves brings it along.
        let here = self.pending.len().min(self.shard.budget().limit());
        let mut granted = len.min(here.max(FIRST_PIECE));
        let mut memory = Memory {
            _pieces: self.first_piece(granted).await?,
            _overdraft: None,
        };
        if len <= self.pending.len() && len <= READ_LEN {
            // A copy, so that the buffer can be used again while the request is answered.
            let bytes = Bytes::copy_from_slice(&self.pending[..len]);
            self.pending.advance(len);
            return Ok((bytes, memory));
        }
        let kafka = self.shard.kafka();
        let mut body = kafka.frame_memory(len.min(self.reservable().max(granted)).min(RESERVED));
        let here = self.pending.len().min(len);
        body.extend_from_slice(&self.pending.split_to(here));
        self.watch.begin(millrace_runtime::now());
        self.watch.holds(Held::Budget(granted));
        while body.len() < len {
            check_length(&body, len)?;
            if body.len() >= granted {
                granted = self.next_piece(granted, len, &mut memory).await?;
                self.watch.begin(millrace_runtime::now());
                self.watch.holds(Held::Budget(match memory._overdraft {
                    None => granted,
                    // Nobody else gets on without it.
                    Some(_) => self.shard.budget().limit(),
                }));
            }
            let wanted = granted - body.len();
            body.reserve(wanted.min(RESERVED));
            let is_all = granted == len && wanted <= RESERVED;
            let ahead = if is_all { AHEAD } else { 0 };
            if self.read(Some(&mut body), wanted, ahead).await? == 0 {
                return Err(ReadEnd::CutShort);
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
        let is_busy = budget.used() > budget.limit() / (RESERVED / FIRST_PIECE);
        match is_busy && self.shard.config().budgets.buffers.is_some() {
            true => 0,
            false => RESERVED,
        }
    }

    /// Memory for the start of a frame. Until it is there, nothing more is read.
    async fn first_piece(&mut self, len: usize) -> Result<Permit, ReadEnd> {
        let budget = self.shard.budget();
        if let Some(permit) = budget.try_acquire(len)? {
            return Ok(permit);
        }
        self.shard.metrics().count(Counter::BudgetWaits);
        // A client is not to blame while it waits for others.
        self.watch.done();
        Ok(budget.acquire(len).await?)
    }

    /// Grants as much again as has arrived; returns how much is granted in all.
    async fn next_piece(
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
            memory._pieces.absorb(permit);
            return Ok(granted + piece);
        }
        self.shard.metrics().count(Counter::BudgetWaits);
        self.watch.done();
        memory._overdraft = Some(self.shard.kafka().overdraft().await?);
        Ok(len)
    }

    async fn read_pending(&mut self) -> Result<usize, ReadEnd> {
        self.read(None, 0, READ_LEN).await
    }

    /// Reads up to `len` bytes into `body`, if there is one, and up to `ahead` that come behind them into what is pending. At least a
    /// byte, unless the client sends no more.
    async fn read(
        &mut self,
        mut body: Option<&mut BytesMut>,
        len: usize,
        ahead: usize,
    ) -> Result<usize, ReadEnd> {
        loop {
            self.pending.reserve(ahead);
            let pending = Room {
                of: &mut self.pending,
                len: ahead,
            };
            let read = match &mut body {
                _ if std::mem::take(&mut self.is_drained) => None,
                Some(body) => self.socket.try_read([Room { of: body, len }, pending])?,
                None => self.socket.try_read([pending])?,
            };
            if let Some(read) = read {
                self.is_drained = read < len + ahead;
                self.watch.moved(read);
                self.stint.go_on().await;
                return Ok(read);
            }
            if body.is_none() && self.pending.is_empty() {
                self.pending = BytesMut::new();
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
            self.stint.awaiting(or(readable, stalled)).await?;
        }
    }
}

/// Refuses a frame that is too long for its API, which its first two bytes name.
fn check_length(begun: &[u8], len: usize) -> Result<(), ReadEnd> {
    let [high, low, ..] = begun else {
        return Ok(());
    };
    let api = i16::from_be_bytes([*high, *low]);
    let longest = match ApiKey::from_key(api) {
        // Records, and what a leader decides for a whole group.
        Some(ApiKey::Produce | ApiKey::SyncGroup) => len,
        Some(api) if speaks_for_itself(api) => LONGEST_OF_A_MEMBER,
        _ => LONGEST_WITHOUT_RECORDS,
    };
    match len <= longest {
        true => Ok(()),
        false => Err(ReadEnd::TooLong { api, len }),
    }
}
