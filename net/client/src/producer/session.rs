//! The task that sends a producer's batches to one broker shard, and reads their acknowledgements.
//!
//! Full and flushed batches are sent at once, and open ones in [rounds](super::rounds). Each partition
//! has its own credit, limit of batches in flight and retries, so a slow one delays no other.
//!
//! **Invariant:** the work of a poll depends only on the partitions that have an event or a deadline.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use millrace_wire::{Acks, ChannelId, ChannelRecord, ProduceChannelsOpen};

use super::producer_ids::ProducerIds;
use super::pump::{Leftover, Pump};
use super::queue::{Next, Queue};
use super::rounds::{InFlight, Rounds};
use super::sender::Sender;
use super::spares::Spares;
use crate::ClientError;
use crate::channels::{
    Channels, Departure, Entrance, Event, LeaderCheck, Member, Purpose, Rings, Route,
};
use crate::client::LEADER_CHECK_INTERVAL;
use crate::prefetch::prefetch;
use crate::runtime::Alarm;
use crate::statistics::ProduceCounts;

/// Later deadlines are set in steps, so that obsolete entries do not pile up.
const MAX_ALARM: Duration = Duration::from_secs(30);

/// The state of more partitions than this would not stay in the first-level cache.
const MAX_PREFETCHED: usize = 32;

struct Session {
    sender: Arc<Sender>,
    entrance: Entrance<Box<Pump>>,
    channels: Channels<Partition>,
    /// The channels to advance.
    rings: Rings,
    /// The channels to advance when the connection accepts data again.
    blocked: Vec<ChannelId>,
    rounds: Rounds,
    /// Channels whose acknowledgements probably arrive next.
    recently_sent: Vec<ChannelId>,
    /// Entries that differ from their partition's `alarm_at` are obsolete.
    deadlines: BinaryHeap<Reverse<(Instant, ChannelId)>>,
    alarm: Alarm,
    producer_ids: ProducerIds,
    leader_check: LeaderCheck,
    /// The channels of the running leader check, and those that wait for the next one.
    checked: Vec<ChannelId>,
    silent: Vec<ChannelId>,
    has_other_brokers: bool,
    /// The allocations that the current poll has released.
    spares: Spares,
    counts: ProduceCounts,
}

struct Partition {
    pump: Pump,
    state: State,
    credit: i64,
    /// The frames on the channel that await an acknowledgement.
    in_flight: InFlight,
    /// Since when a response is due, unless that has triggered a leader check.
    awaited_since: Option<Instant>,
    leftover: Leftover,
    is_blocked: bool,
    alarm_at: Option<Instant>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    /// The next batch opens the channel.
    Closed,
    Opening {
        until: Instant,
    },
    Open,
    /// Without acknowledgements, closing is how the broker confirms that it has read all frames.
    Closing {
        until: Instant,
    },
}

/// Runs until the stream breaks or no partition is left.
pub(super) async fn run(sender: Arc<Sender>, entrance: Entrance<Box<Pump>>) {
    let purpose = Purpose::Produce(ProduceChannelsOpen {
        acks: sender.options.acks,
        transactional_id: sender.transaction.as_ref().map(|it| it.id().to_string()),
    });
    let Some(channels) = entrance.open(&sender.client, purpose).await else {
        return;
    };
    let runtime = &sender.client.shared().runtime;
    let mut session = Session {
        rounds: Rounds::new(sender.options.linger, sender.options.max_in_flight),
        alarm: Alarm::new(runtime),
        has_other_brokers: false,
        sender,
        entrance,
        channels,
        rings: Rings::default(),
        blocked: Vec::new(),
        recently_sent: Vec::new(),
        deadlines: BinaryHeap::new(),
        producer_ids: ProducerIds::default(),
        leader_check: LeaderCheck::default(),
        checked: Vec::new(),
        silent: Vec::new(),
        spares: Spares::default(),
        counts: ProduceCounts::default(),
    };
    let result = poll_fn(|cx| session.poll(cx)).await;
    session.entrance.close(&Departure::Moved);
    if let Err(error) = result {
        for id in session.channels.ids() {
            session.evict(id, error.clone());
        }
    }
}

impl Session {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), ClientError>> {
        let now = self.sender.client.shared().runtime.now();
        self.has_other_brokers = self.sender.client.has_other_brokers();
        self.take_rings();
        if !self.rings.lingering.is_empty() {
            // These batches arrived before the acknowledgements below.
            self.rounds.due_at(now);
        }
        while let Poll::Ready(event) = self.channels.poll_event(cx) {
            let (id, event) = event?;
            if !self.recently_sent.is_empty() {
                let steps = [Queue::prefetch_oldest, Queue::prefetch_oldest_result];
                let steps = steps.map(|step| move |pump: &Pump| step(&pump.queue));
                Self::prefetch(&mut self.channels, &self.recently_sent, &steps);
                self.recently_sent.clear();
            }
            self.handle(now, id, event);
        }
        self.handle_deadlines(now);
        self.check_leaders(now, cx);
        self.poll_producer_ids(cx);
        let is_writable = self.channels.poll_flush(cx).is_ready();
        let round_at = self.send(now, is_writable);
        let is_unblocked = self.channels.poll_flush(cx).is_ready() && !self.blocked.is_empty();
        self.poll_producer_ids(cx);
        let shared = self.sender.client.shared();
        shared
            .counters
            .add_produced(std::mem::take(&mut self.counts));
        if self.channels.is_empty() {
            return Poll::Ready(Ok(()));
        }
        let round_alarm = round_at.map(|at| at - self.rounds.tolerance());
        let deadline = self.deadlines.peek().map(|Reverse((at, _))| *at);
        let is_due = self
            .alarm
            .poll_until(round_alarm.into_iter().chain(deadline).min(), cx);
        let has_work = is_unblocked || !self.rings.urgent.is_empty();
        if !self.entrance.doorbell.park(cx.waker(), round_at) || is_due || has_work {
            cx.waker().wake_by_ref();
        }
        Poll::Pending
    }

    fn take_rings(&mut self) {
        let known = self.rings.urgent.len();
        self.entrance.doorbell.take(&mut self.rings);
        if !self.rings.urgent[known..].contains(&ChannelId::STREAM) {
            return;
        }
        for pump in self.entrance.take_arrivals() {
            let mailbox = Arc::clone(&pump.mailbox);
            let channel = self.channels.insert(Partition {
                pump: *pump,
                state: State::Closed,
                credit: 0,
                in_flight: InFlight::default(),
                awaited_since: None,
                leftover: Leftover::default(),
                is_blocked: false,
                alarm_at: None,
            });
            let doorbell = Arc::clone(&self.entrance.doorbell);
            mailbox.inbox().route = Some(Route { doorbell, channel });
            self.rings.urgent.push(channel);
        }
    }

    /// Advances the channels that are due. Returns the time of the next round, if one is needed.
    fn send(&mut self, now: Instant, is_writable: bool) -> Option<Instant> {
        let round_at = (!self.rings.lingering.is_empty()).then(|| self.rounds.due_at(now));
        let is_round =
            !is_writable || round_at.is_some_and(|at| at <= now + self.rounds.tolerance());
        let mut due = std::mem::take(&mut self.rings.urgent);
        if is_round {
            due.append(&mut self.rings.lingering);
        }
        if is_writable {
            due.append(&mut self.blocked);
        }
        let batches = self.counts.batches;
        Self::prefetch(
            &mut self.channels,
            &due,
            &[|pump: &Pump| pump.mailbox.prefetch()],
        );
        for id in due.drain(..) {
            self.advance(now, id, is_writable);
        }
        due.append(&mut self.rings.urgent);
        self.rings.urgent = due;
        self.sender.spares.put_all(&mut self.spares);
        let has_batches = self.counts.batches > batches;
        self.counts.writes += u64::from(has_batches);
        if is_round {
            self.rounds.record_round(has_batches);
        }
        round_at.filter(|_| !is_round)
    }

    /// Starts loading the state of these partitions, and then what it refers to. Each step can use what
    /// the previous one has loaded.
    fn prefetch(channels: &mut Channels<Partition>, ids: &[ChannelId], steps: &[impl Fn(&Pump)]) {
        for id in ids {
            if let Some(partition) = channels.get_mut(*id) {
                prefetch(partition);
            }
        }
        for step in steps {
            for id in ids {
                channels.get_mut(*id).inspect(|it| step(&it.pump));
            }
        }
    }

    /// Moves a partition's batches as far as possible, and sets its next deadline.
    fn advance(&mut self, now: Instant, id: ChannelId, is_writable: bool) {
        let mut retry_at = None;
        let partition = loop {
            let Some(partition) = self.channels.get_mut(id) else {
                return;
            };
            let may_send = is_writable && partition.state == State::Open && partition.credit > 0;
            partition.leftover = partition.pump.collect(now, may_send);
            if !may_send {
                break partition;
            }
            let queue = &mut partition.pump.queue;
            match queue.next(now) {
                Next::Send(frame) => {
                    queue.record_written();
                    queue.return_spares(&mut self.spares);
                    partition.credit -= frame.len() as i64;
                    if self.sender.options.acks != Acks::None {
                        partition.awaited_since.get_or_insert(now);
                        self.rounds.record_sent(&mut partition.in_flight);
                        if self.recently_sent.len() < MAX_PREFETCHED {
                            self.recently_sent.push(id);
                        }
                    }
                    self.counts.record_frame(&frame);
                    let is_drained = !queue.has_unsent() && partition.leftover.open_until.is_none();
                    self.channels.send_frame(id, frame);
                    if is_drained {
                        break self.channels.get_mut(id).expect("it is still a member");
                    }
                }
                Next::InitProducerId => {
                    let (client, log) = (&self.sender.client, queue.options().log);
                    match self.producer_ids.take(client, log, id) {
                        Some((producer, epoch)) => queue.set_producer_id(producer, epoch),
                        None => break partition,
                    }
                }
                Next::Wait(until) => {
                    retry_at = until;
                    break partition;
                }
            }
        };
        let was_blocked = std::mem::replace(&mut partition.is_blocked, !is_writable);
        if !was_blocked && !is_writable {
            self.blocked.push(id);
        }
        if (!is_writable || partition.credit <= 0) && partition.has_unsent() {
            partition.awaited_since.get_or_insert(now);
        }
        self.change_state(now, id, was_blocked || !is_writable);
        self.set_deadline(now, id, retry_at);
    }

    /// Opens the channel for batches, and closes it for a flush or the end of the producer.
    fn change_state(&mut self, now: Instant, id: ChannelId, was_blocked: bool) {
        let after = self.sender.client.shared().options.request_timeout;
        let Some(partition) = self.channels.get_mut(id) else {
            return;
        };
        let (
            pump,
            Leftover {
                open_until,
                is_done,
            },
        ) = (&mut partition.pump, partition.leftover);
        let (is_idle, has_receipts) = (pump.queue.is_idle(), !pump.receipts.is_empty());
        match partition.state {
            State::Closed if !is_idle || (open_until.is_some() && !has_receipts) => {
                (partition.state, partition.awaited_since) =
                    (State::Opening { until: now + after }, Some(now));
                let log = pump.log();
                self.channels.send(id, ChannelRecord::OpenProduce(log));
            }
            State::Open
                if is_idle
                    && (is_done || has_receipts)
                    && self.sender.options.acks == Acks::None =>
            {
                partition.state = State::Closing { until: now + after };
                self.channels.send(id, ChannelRecord::Close);
            }
            // The broker cannot respond to what has not left yet.
            State::Opening { ref mut until } | State::Closing { ref mut until } if was_blocked => {
                *until = now + after;
            }
            State::Opening { until } | State::Closing { until } if until <= now => {
                let what = "opening or closing a channel";
                self.evict(id, ClientError::TimedOut { what, after });
            }
            State::Closing { .. } => {}
            _ if is_idle && has_receipts => {
                pump.receipts.clear();
                self.rings.urgent.push(id);
            }
            _ if is_idle && is_done => drop(self.remove(id)),
            _ => {}
        }
    }

    fn set_deadline(&mut self, now: Instant, id: ChannelId, retry_at: Option<Instant>) {
        let Some(partition) = self.channels.get_mut(id) else {
            return;
        };
        let silent_at = partition.awaited_since.filter(|_| self.has_other_brokers);
        let response_until = match partition.state {
            State::Opening { until } | State::Closing { until } => Some(until),
            _ => None,
        };
        let deadlines = [
            retry_at,
            partition.leftover.open_until,
            partition.pump.queue.deadline(now),
            silent_at.map(|since| since + LEADER_CHECK_INTERVAL),
            response_until,
        ];
        let earliest = deadlines.into_iter().flatten().min();
        if let Some(at) = earliest.map(|at| at.min(now + MAX_ALARM))
            && partition.alarm_at.is_none_or(|earlier| at < earlier)
        {
            partition.alarm_at = Some(at);
            self.deadlines.push(Reverse((at, id)));
        }
    }

    fn handle_deadlines(&mut self, now: Instant) {
        while let Some(&Reverse((at, id))) = self.deadlines.peek().filter(|it| it.0.0 <= now) {
            self.deadlines.pop();
            let Some(partition) = self
                .channels
                .get_mut(id)
                .filter(|it| it.alarm_at == Some(at))
            else {
                continue;
            };
            partition.alarm_at = None;
            let is_silent = |since: &mut Instant| *since + LEADER_CHECK_INTERVAL <= now;
            if self.has_other_brokers && partition.awaited_since.take_if(is_silent).is_some() {
                self.silent.push(id);
            }
            self.rings.lingering.push(id);
        }
    }

    fn handle(&mut self, now: Instant, id: ChannelId, event: Event) {
        let Some(partition) = self.channels.get_mut(id) else {
            return;
        };
        match (event, partition.state) {
            (Event::Ack(ack), State::Open) if !partition.in_flight.is_empty() => {
                self.rounds.record_settled(&mut partition.in_flight);
                partition.awaited_since = (!partition.in_flight.is_empty()).then_some(now);
                self.counts.rejected_batches += u64::from(ack.code != 0);
                if let Err(error) = partition.pump.handle_ack(now, &ack) {
                    return self.evict(id, error);
                }
                partition.pump.queue.return_spares(&mut self.spares);
                let Leftover {
                    open_until,
                    is_done,
                } = partition.leftover;
                if !is_done && !partition.pump.queue.has_unsent() {
                    return self.rings.lingering.extend(open_until.map(|_| id));
                }
            }
            (Event::Credit(bytes), State::Open | State::Closing { .. }) => {
                partition.credit = partition.credit.saturating_add(bytes.into());
            }
            (Event::ProduceOpened, State::Opening { .. }) => {
                (partition.state, partition.credit) = (State::Open, 0);
                (partition.awaited_since, partition.pump.rejections) = (None, 0);
            }
            (Event::Closed(None), State::Closing { .. }) => partition.state = State::Closed,
            (Event::Closed(Some(error)), _) => return self.evict(id, error),
            (other, _) => return self.evict(id, other.unexpected()),
        }
        self.rings.urgent.push(id);
    }

    /// Checks for a leader change after a long wait for a response, which may be due to a slow disk
    /// or a failed broker.
    fn check_leaders(&mut self, now: Instant, cx: &mut Context<'_>) {
        loop {
            if !self.leader_check.is_running() && !self.silent.is_empty() {
                self.checked = std::mem::take(&mut self.silent);
                let log = |id: &ChannelId| Some(self.channels.get_mut(*id)?.pump.log());
                let logs = self.checked.iter().filter_map(log).collect();
                self.leader_check.start(&self.sender.client, logs);
            }
            if !self.leader_check.poll_ended(cx) {
                return;
            }
            for id in std::mem::take(&mut self.checked) {
                let Some(partition) = self.channels.get_mut(id) else {
                    continue;
                };
                let link = &self.entrance.link;
                if partition.in_flight.is_empty() && !partition.has_unsent() {
                    continue;
                }
                if self.sender.client.leads_to(link, partition.pump.log()) {
                    partition.awaited_since = Some(now);
                    self.set_deadline(now, id, None);
                } else {
                    self.evict(
                        id,
                        link.remote()
                            .disconnected("the partition leader has changed"),
                    );
                }
            }
        }
    }

    fn poll_producer_ids(&mut self, cx: &mut Context<'_>) {
        match self.producer_ids.poll(cx) {
            Poll::Ready((waiting, Ok(()))) => self.rings.urgent.extend(waiting),
            Poll::Ready((waiting, Err(error))) => {
                waiting
                    .into_iter()
                    .for_each(|id| self.evict(id, error.clone()));
            }
            Poll::Pending => {}
        }
    }

    /// Sends a partition away after an error.
    fn evict(&mut self, id: ChannelId, error: ClientError) {
        let Some(Partition { pump, state, .. }) = self.remove(id) else {
            return;
        };
        if let State::Closing { .. } = state {
            tracing::warn!(log = %pump.log(), %error, "records sent without acknowledgements may be lost");
        }
        Box::new(pump).depart(match state {
            State::Closed => Departure::Moved,
            State::Opening { .. } => Departure::NotOpened(error),
            State::Open | State::Closing { .. } => Departure::Broken(error),
        });
    }

    fn remove(&mut self, id: ChannelId) -> Option<Partition> {
        let mut partition = self.channels.remove(id)?;
        while !partition.in_flight.is_empty() {
            self.rounds.record_settled(&mut partition.in_flight);
        }
        self.producer_ids.forget(id);
        Some(partition)
    }
}

impl Partition {
    fn has_unsent(&self) -> bool {
        self.pump.queue.has_unsent() || self.leftover.open_until.is_some()
    }
}
