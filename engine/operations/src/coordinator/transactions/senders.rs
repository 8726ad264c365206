//! Sends markers to partition leaders, batching those of all transactions for the same broker.
//!
//! Markers that arrive while a request to a broker is in flight go with the next one. So under
//! load, more transactions share a request and a device write, while a single transaction is not
//! delayed.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::rc::{Rc, Weak};
use std::time::Duration;

use futures_lite::future::or;
use millrace_model::{BrokerId, ErrorCode, LeaderEpoch, LogId, ShardId};
use millrace_replication::Rejection;
use millrace_runtime::sleep;
use millrace_shard::notice::Notify;
use millrace_shard::peers::unexpected_response;
use millrace_shard::shard::Shard;
use millrace_transactions::{Input, Marker};
use millrace_wire::{TransactionRequest, TransactionResponse};

use super::marking::{MarkerOrigin, write_markers};
use super::{TransactionMachine, wire};
use crate::coordinator::ShardCoordinators;
use crate::coordinator::coordinator::Coordinator;

/// Maximum concurrent requests per broker.
const MAX_IN_FLIGHT_REQUESTS: usize = 2;

/// Maximum markers per request.
const MAX_MARKERS: usize = 500;

/// Timeout for a broker's response. The broker responds without waiting for slow markers.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Delay after a request with an unknown outcome. By then, a live broker has read it and written
/// whatever it will write.
const UNKNOWN_OUTCOME_DELAY: Duration = Duration::from_secs(1);

/// A shard's outgoing marker queues, one per broker.
#[derive(Default)]
pub(crate) struct Senders {
    queues: RefCell<BTreeMap<BrokerId, Rc<Queue>>>,
    /// The number of unanswered markers of each coordinator.
    unanswered: RefCell<BTreeMap<Leadership, usize>>,
    completed: Notify,
}

/// A coordinator's log and its leader epoch. Partition leaders reject markers from earlier epochs.
type Leadership = (LogId, LeaderEpoch);

#[derive(Default)]
struct Queue {
    waiting: RefCell<VecDeque<Outgoing>>,
    active_senders: Cell<usize>,
}

struct Outgoing {
    coordinator: Weak<Coordinator<TransactionMachine>>,
    leadership: Leadership,
    marker: Marker,
}

impl Senders {
    /// Queues markers for a broker, which may be this one.
    pub(super) fn send(
        &self,
        shard: &Rc<Shard>,
        coordinator: &Rc<Coordinator<TransactionMachine>>,
        to: BrokerId,
        markers: Vec<Marker>,
    ) {
        let leadership = (coordinator.log(), coordinator.epoch());
        *self.unanswered.borrow_mut().entry(leadership).or_default() += markers.len();
        let queue = Rc::clone(self.queues.borrow_mut().entry(to).or_default());
        let outgoing = markers.into_iter().map(|marker| Outgoing {
            coordinator: Rc::downgrade(coordinator),
            leadership,
            marker,
        });
        queue.waiting.borrow_mut().extend(outgoing);
        if queue.active_senders.get() < MAX_IN_FLIGHT_REQUESTS {
            queue.active_senders.set(queue.active_senders.get() + 1);
            let task_shard = Rc::clone(shard);
            shard.spawn(async move {
                send_markers(&task_shard, to, &queue).await;
                queue.active_senders.set(queue.active_senders.get() - 1);
            });
        }
    }

    /// Waits until no marker of this log and epoch is in flight.
    pub(super) async fn wait_until_answered(&self, leadership: Leadership) {
        loop {
            let notified = self.completed.notified();
            if !self.unanswered.borrow().contains_key(&leadership) {
                return;
            }
            notified.await;
        }
    }

    fn respond(&self, outgoing: &Outgoing, codes: Vec<ErrorCode>) {
        if let Some(coordinator) = outgoing.coordinator.upgrade() {
            let marker = outgoing.marker.id;
            coordinator.feed(Input::MarkerResponse { marker, codes });
        }
        let mut unanswered = self.unanswered.borrow_mut();
        if let Some(count) = unanswered.get_mut(&outgoing.leadership) {
            *count -= 1;
            if *count == 0 {
                unanswered.remove(&outgoing.leadership);
                drop(unanswered);
                self.completed.notify();
            }
        }
    }
}

/// Sends queued markers until the queue is empty.
async fn send_markers(shard: &Rc<Shard>, to: BrokerId, queue: &Queue) {
    let senders = &shard.coordinators::<TransactionMachine>().shared.senders;
    loop {
        let batch: Vec<Outgoing> = {
            let mut waiting = queue.waiting.borrow_mut();
            let count = waiting.len().min(MAX_MARKERS);
            waiting.drain(..count).collect()
        };
        if batch.is_empty() {
            return;
        }
        // Drop the markers of a discarded machine: its successor sends them again.
        let is_current = |outgoing: &Outgoing| {
            let coordinator = outgoing.coordinator.upgrade();
            coordinator.is_some_and(|coordinator| !coordinator.is_discarded())
        };
        let (current, stale): (Vec<_>, Vec<_>) = batch.into_iter().partition(is_current);
        for outgoing in &stale {
            senders.respond(outgoing, Vec::new());
        }
        let markers = current
            .iter()
            .map(|outgoing| wire::marker(&outgoing.marker));
        let result = write(shard, to, markers.collect()).await;
        let result = match result {
            Ok(result) => result,
            Err(rejection) => {
                millrace_log::debug!(broker = %to, refusal = %rejection, "transaction markers will be resent");
                if rejection.code != ErrorCode::BrokerNotAvailable {
                    sleep(UNKNOWN_OUTCOME_DELAY).await;
                }
                Vec::new()
            }
        };
        let mut result = result.into_iter();
        for outgoing in &current {
            senders.respond(outgoing, result.next().unwrap_or_default());
        }
    }
}

/// Sends markers to a broker, and returns the error codes for each marker's partitions.
async fn write(
    shard: &Rc<Shard>,
    to: BrokerId,
    markers: Vec<millrace_wire::MarkerToWrite>,
) -> Result<Vec<Vec<ErrorCode>>, Rejection> {
    if markers.is_empty() {
        return Ok(Vec::new());
    }
    if to == shard.broker() {
        return Ok(write_markers(shard, MarkerOrigin::Coordinator, markers).await);
    }
    let request = TransactionRequest::WriteMarkers(markers);
    let pending = shard
        .relays()
        .send_transaction_request(to, ShardId(0), request);
    let timed_out = async {
        sleep(RESPONSE_TIMEOUT).await;
        let message = format!("broker {to} did not answer in time");
        Err(Rejection::new(ErrorCode::RequestTimedOut, message))
    };
    match or(pending, timed_out).await? {
        TransactionResponse::Marked(codes) => Ok(codes
            .into_iter()
            .map(|codes| codes.into_iter().map(ErrorCode::from_i16).collect())
            .collect()),
        other => Err(unexpected_response(to, &format!("it answered {other:?}"))),
    }
}
