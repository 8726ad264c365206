//! Coordinator instances, their pending writes, and failover between them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use millrace_model::{BrokerId, ErrorCode, LeaderEpoch, Timestamp};
use millrace_transactions::{
    Coordinator, Effect, Input, Leader, Record, Request, Response, Ticket, WriteId,
};

use super::client::ProducerResponse;
use super::world::{BROKERS, Event, Requester, World};

/// One coordinator instance, from its load until none of its messages is in flight.
pub(super) struct Incarnation {
    coordinator: Coordinator,
    epoch: u32,
    in_flight: VecDeque<(WriteId, Vec<Record>)>,
    /// The last write that became durable before a failover.
    durable: Option<WriteId>,
    last_due: i64,
    waiting: BTreeMap<Ticket, Requester>,
    is_dead: bool,
}

impl World {
    /// Returns the current coordinator, or occasionally the previous one.
    pub(super) fn random_incarnation(&mut self, last_coordinator: u64) -> u64 {
        let is_stale = !self.is_fault_free && self.random.u8(..20) == 0;
        let before = self.current.saturating_sub(1).max(last_coordinator);
        if is_stale { before } else { self.current }
    }

    pub(super) fn submit(&mut self, incarnation: u64, requester: Requester, request: Request) {
        if let Requester::Client { at, attempt } = requester
            && !self.is_current(at, attempt)
        {
            return;
        }
        self.next_ticket += 1;
        let ticket = Ticket(self.next_ticket);
        match self
            .incarnations
            .get_mut(&incarnation)
            .filter(|incarnation| !incarnation.is_dead)
        {
            Some(incarnation) => {
                incarnation.waiting.insert(ticket, requester);
            }
            None => {
                let response = Response::Failed(ErrorCode::NotCoordinator);
                return self.send(Event::Response(incarnation, requester, response));
            }
        }
        self.handle_input(incarnation, Input::Request { ticket, request });
    }

    pub(super) fn respond(&mut self, incarnation: u64, requester: Requester, response: Response) {
        match requester {
            Requester::Client { at, attempt } => {
                self.trace.push(format!("{} {at}: {response:?}", self.now));
                let last_coordinator = &mut self.clients[at].last_coordinator;
                *last_coordinator = incarnation.max(*last_coordinator);
                self.send_response(at, attempt, ProducerResponse::Coordinator(response));
            }
            Requester::Leader {
                partition,
                guard,
                batch,
                at,
                attempt,
                tries,
            } => {
                // The sequence of a late batch does not fit in the next transaction.
                if !self.is_current(at, attempt) {
                    return;
                }
                let leader = &mut self.partitions[partition as usize];
                let result = match response {
                    Response::Failed(ErrorCode::ConcurrentTransactions) if tries < 5 => {
                        let tries = tries + 1;
                        return self.send_leader_request(Requester::Leader {
                            partition,
                            guard,
                            batch,
                            at,
                            attempt,
                            tries,
                        });
                    }
                    Response::Failed(ErrorCode::ProducerFenced) => {
                        Err(ErrorCode::InvalidProducerEpoch)
                    }
                    Response::Failed(code) => Err(code),
                    Response::Verified { missing } if !missing.is_empty() => {
                        Err(ErrorCode::InvalidTxnState)
                    }
                    _ => leader.confirm(&batch, guard),
                };
                self.trace
                    .push(format!("{} {at}: {batch:?} {result:?}", self.now));
                self.send(Event::ProduceResponse {
                    at,
                    attempt,
                    result,
                });
            }
        }
    }

    /// Completes a write, unless another coordinator has taken over.
    pub(super) fn complete_write(&mut self, number: u64, write: WriteId) {
        let is_current = number == self.current;
        let Some(incarnation) = self
            .incarnations
            .get_mut(&number)
            .filter(|incarnation| !incarnation.is_dead)
        else {
            return;
        };
        if is_current {
            let (first, records) = incarnation.in_flight.pop_front().unwrap();
            assert_eq!(first, write);
            self.log.extend(records);
        } else if incarnation.durable.is_none_or(|last| write > last) {
            let code = ErrorCode::NotLeaderOrFollower;
            return self.handle_input(number, Input::WriteFailed(write, code));
        }
        self.handle_input(number, Input::Written(write));
    }

    /// Fails over to another broker. Some writes in flight become durable.
    pub(super) fn fail_over(&mut self) {
        let incarnation = self.incarnations.get_mut(&self.current).unwrap();
        let surviving_writes = self.random.usize(..=incarnation.in_flight.len());
        for (write, records) in incarnation.in_flight.drain(..surviving_writes) {
            incarnation.durable = Some(write);
            self.log.extend(records);
        }
        let epoch = incarnation.epoch + 1;
        self.begin_incarnation(epoch);
    }

    /// Fails a write. The same broker reloads once the old instance has nothing in flight.
    pub(super) fn fail_write(&mut self) {
        let number = self.current;
        let incarnation = self.incarnations.get_mut(&number).unwrap();
        let Some((write, _)) = incarnation.in_flight.pop_front() else {
            return;
        };
        let epoch = incarnation.epoch;
        self.handle_input(
            number,
            Input::WriteFailed(write, ErrorCode::NotEnoughReplicas),
        );
        self.events.retain(
            |_, event| !matches!(event, Event::WriteMarkers(incarnation, ..) if *incarnation == number),
        );
        self.begin_incarnation(epoch);
    }

    pub(super) fn begin_incarnation(&mut self, epoch: u32) {
        self.current += 1;
        let mut coordinator = Coordinator::new(self.settings.clone(), LeaderEpoch(epoch));
        for record in &self.log {
            let value = record.value.as_deref();
            coordinator.replay(&record.key, value).unwrap();
        }
        self.trace
            .push(format!("{} coordinator {}", self.now, self.current));
        let mut effects = Vec::new();
        let leaders = leaders(&self.leaderless);
        coordinator.loaded(Timestamp(self.now), &leaders, &mut effects);
        let incarnation = Incarnation {
            coordinator,
            epoch,
            in_flight: VecDeque::new(),
            durable: None,
            last_due: self.now,
            waiting: BTreeMap::new(),
            is_dead: false,
        };
        self.incarnations.insert(self.current, incarnation);
        self.execute(self.current, effects);
    }

    pub(super) fn handle_input(&mut self, number: u64, input: Input) {
        let Some(incarnation) = self
            .incarnations
            .get_mut(&number)
            .filter(|incarnation| !incarnation.is_dead)
        else {
            return;
        };
        incarnation.is_dead = matches!(input, Input::WriteFailed(..));
        let mut effects = Vec::new();
        let leaders = leaders(&self.leaderless);
        let now = Timestamp(self.now);
        incarnation
            .coordinator
            .handle(now, &leaders, input, &mut effects);
        self.execute(number, effects);
    }

    fn execute(&mut self, number: u64, effects: Vec<Effect>) {
        for effect in effects {
            let incarnation = self.incarnations.get_mut(&number).unwrap();
            match effect {
                Effect::Append { write, records } => {
                    incarnation.in_flight.push_back((write, records));
                    incarnation.last_due =
                        incarnation.last_due.max(self.now + self.random.i64(1..15));
                    let due = incarnation.last_due;
                    self.schedule_at(due, Event::Written(number, write));
                }
                Effect::Respond { ticket, response } => {
                    let requester = incarnation
                        .waiting
                        .remove(&ticket)
                        .expect("each request gets one response");
                    self.send(Event::Response(number, requester, response));
                }
                Effect::SendMarkers { to, markers } => {
                    for marker in markers {
                        self.schedule_after(1..40, Event::WriteMarkers(number, to, marker));
                    }
                }
                Effect::AllocateProducerIds => {
                    self.schedule_after(1..20, Event::ProducerIds(number))
                }
                Effect::IdLimitReached { .. } => panic!("the model uses few ids"),
                Effect::Abandoned { .. } => {
                    assert!(
                        number < self.current,
                        "only a deposed coordinator abandons work"
                    );
                }
                Effect::WakeAt(at) => self.schedule_at(at.0.max(self.now), Event::Tick(number)),
            }
        }
    }
}

fn leaders(leaderless: &BTreeSet<u32>) -> impl Fn(&str, u32) -> Leader + use<> {
    let leaderless = leaderless.clone();
    move |_, partition| match leaderless.contains(&partition) {
        true => Leader::None,
        false => Leader::At(BrokerId(partition % BROKERS)),
    }
}
