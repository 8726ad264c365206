//! Forwards the frames of a consume stream from the owner of its partition.
//!
//! The owner asks for receipts, and stops reading while too many are outstanding.

use std::cell::Cell;
use std::rc::Rc;

use bytes::Bytes;
use futures_lite::future::or;
use millrace_model::ErrorCode;
use millrace_operations::operations::fetch::Cursor;
use millrace_operations::operations::readers::ConsumeOptions;
use millrace_replication::Rejection;
use millrace_runtime::sleep;
use millrace_shard::pages::Frames;
use millrace_shard::pages::local_page::share;
use millrace_shard::shard::Shard;
use millrace_shard::shard::port::{Address, Duplex, Port};
use millrace_wire::{ConsumeOpen, ConsumeOpened};

use crate::consume::{self, FrameSink};
use crate::delivery::MAX_HOLD;
use crate::stream::AbortReason;

/// The owner asks for a receipt once it has sent this many bytes, so that a small read does not
/// wake it again.
const RECEIPT_INTERVAL: usize = 64 << 10;

/// The owner stops at this many outstanding receipts. Each stands for less than
/// [`RECEIPT_INTERVAL`] bytes and one read of up to [`consume::RUN_LEN`].
const MAX_RECEIPTS: usize = 3;

/// The receiving shard's end of a forwarded consume stream.
pub(crate) struct ConsumeLink {
    owner: Duplex<Receipt, Item>,
    evicted: Port<()>,
}

/// A message from the owner.
enum Item {
    /// Lent frames.
    Frames(Bytes),
    ReceiptRequest,
    /// The error that ends the stream.
    End(ErrorCode),
}

/// Confirms that the frames before a request have been written.
struct Receipt;

/// Sends frames to the shard that the client is connected to.
struct LinkSink {
    shard: Rc<Shard>,
    client: Duplex<Item, Receipt>,
    evict: Address<()>,
    /// Bytes sent since the last request for a receipt.
    unconfirmed: usize,
    outstanding_receipts: Cell<usize>,
}

impl ConsumeLink {
    /// Opens the owner's half.
    pub(crate) async fn open(
        shard: &Rc<Shard>,
        open: ConsumeOpen,
        options: ConsumeOptions,
    ) -> Result<(Self, ConsumeOpened), Rejection> {
        let (opened, evicted) = (Port::new(shard), Port::new(shard));
        let (reply, evict) = (opened.address(), evicted.address());
        let owner = Duplex::connect(shard, shard.owner(open.log), move |shard, client| {
            let sink = LinkSink {
                shard,
                client,
                evict,
                unconfirmed: 0,
                outstanding_receipts: Cell::new(0),
            };
            sink.serve(open, options, reply)
        });
        Ok((Self { owner, evicted }, opened.receive().await?))
    }

    /// Resolves when the owner needs the memory of runs that the client does not accept.
    pub(crate) async fn evicted(&self) {
        self.evicted.receive().await;
    }

    /// Returns the next frames, or the error that ends the stream. The previous ones must have been
    /// written.
    pub(crate) async fn next_frames(&self) -> Result<Bytes, ErrorCode> {
        loop {
            match self.owner.receive().await {
                Some(Item::Frames(frames)) => return Ok(frames),
                Some(Item::ReceiptRequest) => self.owner.send(Receipt),
                Some(Item::End(code)) => return Err(code),
                None => return Err(ErrorCode::NotLeaderOrFollower),
            }
        }
    }
}

impl LinkSink {
    /// Runs the owner's half of the stream.
    async fn serve(
        mut self,
        open: ConsumeOpen,
        options: ConsumeOptions,
        reply: Address<Result<ConsumeOpened, Rejection>>,
    ) {
        let shard = Rc::clone(&self.shard);
        let opened = async {
            let partition = options.source.replica(&shard, open.log).await?;
            let opened = consume::resolve(&partition, open.from, options, false).await?;
            Ok((partition, opened))
        };
        let (partition, opened) = match opened.await {
            Ok(opened) => opened,
            Err(rejection) => return reply.send(shard.exchange(), Err(rejection)),
        };
        reply.send(shard.exchange(), Ok(opened));

        let pushed = consume::push(&shard, &partition, opened.start, options, &mut self).await;
        if let Err(AbortReason::Reset(code)) = pushed {
            self.client.send(Item::End(code));
        }
    }

    /// Waits until fewer than `limit` receipts are outstanding.
    async fn receipts_below(&self, limit: usize) -> Result<(), AbortReason> {
        while self.outstanding_receipts.get() >= limit {
            self.receipt().await?;
        }
        Ok(())
    }

    async fn receipt(&self) -> Result<(), AbortReason> {
        self.client
            .receive()
            .await
            .ok_or(AbortReason::Disconnected)?;
        self.outstanding_receipts.update(|it| it - 1);
        Ok(())
    }

    /// Ends the stream once others have had to wait for its memory. Never returns.
    async fn evict_when_needed<T>(&self) -> T {
        loop {
            sleep(MAX_HOLD).await;
            if self.shard.responses().waiters() > 0 {
                self.evict.send(self.shard.exchange(), ());
                return std::future::pending().await;
            }
        }
    }
}

impl FrameSink for LinkSink {
    /// Always ready: the client's shard enforces the quota.
    async fn ready(&mut self) -> Result<(), AbortReason> {
        Ok(())
    }

    async fn send_next(&mut self, cursor: &mut Cursor<'_>, _: bool) -> Result<(), AbortReason> {
        let budget = self.shard.responses();
        let memory = match self.shard.config().budgets.buffers {
            Some(_) => budget
                .acquire(consume::RUN_LEN.min(budget.limit()))
                .await
                .ok(),
            None => None,
        };
        let runs = cursor
            .next(consume::RUN_LEN)
            .await
            .map_err(AbortReason::Reset)?;
        let len: usize = runs.iter().map(|run| run.range.len()).sum();
        let pages = runs.into_iter().map(|run| share(Frames(run))).collect();
        for frames in self.shard.lender().lend(pages) {
            self.client.send(Item::Frames(frames));
        }
        self.unconfirmed += len;
        if self.unconfirmed >= RECEIPT_INTERVAL || memory.is_some() {
            self.unconfirmed = 0;
            self.outstanding_receipts.update(|it| it + 1);
            self.client.send(Item::ReceiptRequest);
        }
        let Some(mut memory) = memory else {
            return self.receipts_below(MAX_RECEIPTS).await;
        };
        memory.resize(len);
        or(self.receipts_below(1), self.evict_when_needed()).await
    }

    async fn closed(&mut self) {
        while self.receipt().await.is_ok() {}
    }
}
