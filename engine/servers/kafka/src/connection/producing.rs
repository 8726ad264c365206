//! The Produce requests in flight on a connection. They wait in a table and share one timer, so a
//! request needs no task of its own.
//!
//! A request completes as soon as it has its results, even if earlier ones still wait. A slow
//! partition therefore does not hold the memory of requests for other partitions.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Instant;

use bytes::BytesMut;
use millrace_kafka::{ApiKey, Request, Response};
use millrace_runtime::{Sleep, now};
use millrace_shard::lane::LaneSlot;

use super::{Connection, EncodedResponse, Memory, ProduceBuffers, Recipient};
use crate::KafkaShard;
use crate::charge::{Timed, timed};
use crate::dispatch::Reply;
use crate::guard::{self, DeniedItems};
use crate::produce::{self, CompletedProduce, PendingProduce};

/// The waiting requests of a connection. It holds no memory while it is empty.
#[derive(Default)]
pub(super) struct ProduceTable {
    entries: RefCell<VecDeque<Entry>>,
    /// Space for their responses, which are thus adjacent in memory.
    responses: RefCell<BytesMut>,
}

/// A request that waits for its results.
pub(super) struct Entry {
    produce: PendingProduce,
    denied: DeniedItems,
    to: Recipient,
}

impl ProduceTable {
    /// Abandons all requests and frees the table.
    pub(super) fn clear(&self) {
        self.entries.take();
        self.responses.take();
    }

    /// Removes the first entry from index `at` on that `is_due`, and moves `at` to its index.
    fn remove_next(
        &self,
        at: &mut usize,
        is_due: impl Fn(&PendingProduce) -> bool,
    ) -> Option<Entry> {
        let mut entries = self.entries.borrow_mut();
        *at += entries
            .range(*at..)
            .position(|entry| is_due(&entry.produce))?;
        entries.remove(*at)
    }

    fn next_deadline(&self) -> Option<Instant> {
        let entries = self.entries.borrow();
        entries.iter().filter_map(|it| it.produce.deadline).min()
    }
}

impl Connection {
    /// Authorizes a Produce request and dispatches its batches.
    pub(super) fn start_produce(
        self: &Rc<Self>,
        mut request: Request,
        memory: Memory,
        to: Recipient,
    ) {
        let (shard, context) = (&self.shard, &to.context);
        let started = timed(context.charge.as_deref(), || {
            let denied = guard::authorize(shard, context, &mut request)?;
            let Request::Produce(request) = request else {
                unreachable!("the caller has checked the API");
            };
            Ok((produce::start(shard, context, request, memory), denied))
        });
        let entry = match started {
            Ok((produce, denied)) => Entry {
                produce,
                denied,
                to,
            },
            Err(rejected) => return self.finish_produce(guard::rejection(rejected), &to, now()),
        };
        if entry.produce.results.is_complete() {
            return self.complete_produce(entry);
        }
        let mut entries = self.producing.entries.borrow_mut();
        if entries.capacity() == 0 {
            *entries = self.produce_buffers().take_table();
        }
        entries.push_back(entry);
    }

    /// Completes the requests that have their results or have timed out. Never returns.
    ///
    /// New entries do not wake this future, so it must be polled after each poll of the reader.
    pub(super) async fn complete_produces(self: &Rc<Self>) {
        let mut timer = None;
        poll_fn(|cx| {
            // The poll that empties the table also returns it and cancels the timer.
            if self.producing.entries.borrow().capacity() == 0 {
                return Poll::Pending;
            }
            self.complete_where(|produce| produce.results.poll_complete(cx).is_ready());
            while let Some(now) = poll_timer(&mut timer, self.producing.next_deadline(), cx) {
                self.complete_where(|produce| produce.deadline.is_some_and(|at| at <= now));
            }
            if self.producing.entries.borrow().is_empty() {
                self.produce_buffers()
                    .return_table(self.producing.entries.take());
                self.producing.responses.take();
            }
            Poll::Pending
        })
        .await
    }

    fn complete_where(self: &Rc<Self>, is_due: impl Fn(&PendingProduce) -> bool) {
        let mut at = 0;
        while let Some(entry) = self.producing.remove_next(&mut at, &is_due) {
            self.complete_produce(entry);
        }
    }

    fn complete_produce(
        self: &Rc<Self>,
        Entry {
            produce,
            denied,
            to,
        }: Entry,
    ) {
        let mut produce = produce.complete();
        if !produce.has_errors_to_check() {
            let charge = to.context.charge.as_deref();
            return timed(charge, || self.reply_to_produce(produce, denied, &to));
        }
        let connection = Rc::clone(self);
        self.spawn_request(Timed::new(to.context.charge.clone(), move || async move {
            produce.check_errors(&connection.shard).await;
            connection.reply_to_produce(produce, denied, &to);
        }));
    }

    fn reply_to_produce(&self, produce: CompletedProduce, denied: DeniedItems, to: &Recipient) {
        let now = now();
        let reply = produce.reply(&self.shard, &to.context, now);
        self.finish_produce(denied.add_to(reply), to, now);
    }

    fn finish_produce(&self, mut reply: Reply, to: &Recipient, now: Instant) {
        let api = ApiKey::Produce;
        if let Some(charge) = &to.context.charge {
            self.apply_throttle(api, charge, &mut reply);
        }
        self.in_flight.set(self.in_flight.get() - 1);
        self.freed.notify();
        match (&reply, to.slot) {
            (Reply::Response(response), Some(slot)) => self.queue_produce_reply(slot, response, to),
            (Reply::NoResponse, _) => {}
            _ => self.end(),
        }
        let elapsed = now.saturating_duration_since(to.context.arrived_at);
        self.shard.metrics().kafka_request(api.name(), elapsed);
    }

    fn queue_produce_reply(&self, slot: LaneSlot, response: &Response, to: &Recipient) {
        let encoded = self.produce_buffers().encode(
            to.context.version,
            to.correlation_id,
            response,
            &mut self.producing.responses.borrow_mut(),
            self.producing.entries.borrow().len(),
        );
        let Some(encoded) = encoded else {
            return self.end();
        };
        self.set_unwritten(self.unwritten.get() + encoded.len());
        self.responses
            .settle(slot, EncodedResponse::Produce(encoded));
    }

    fn produce_buffers(&self) -> &ProduceBuffers {
        self.shard.service::<KafkaShard>().produce_buffers()
    }
}

/// Makes `timer` expire no later than `deadline`. If it has expired, returns the time for which it
/// was set. An earlier timer is kept, so that a busy connection rarely sets a new one.
fn poll_timer(
    timer: &mut Option<(Instant, Sleep)>,
    deadline: Option<Instant>,
    cx: &mut Context<'_>,
) -> Option<Instant> {
    timer.take_if(|(at, _)| deadline.is_none_or(|deadline| deadline < *at));
    let deadline = deadline?;
    timer.get_or_insert_with(|| (deadline, Sleep::until(deadline)));
    let expired = timer.take_if(|(_, sleep)| Pin::new(sleep).poll(cx).is_ready());
    expired.map(|(at, _)| at)
}
