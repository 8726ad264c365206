//! Drives the leader state machine. The leader is broker 1 in epoch 5, and its earlier records have
//! epoch 4.
//!
//! Commands: `lead replicas=1,2,3 isr=1,2 start=100 hw=90 min=2 [lag=MS]`, `alone END`, `local
//! END`, `fetch BROKER END at=TIME [last=EPOCH] [epoch=N] [broker-epoch=N] [anew]`, `stand BROKER
//! broker-epoch=N [fenced] [disk-fault]`, `tick TIME`, `committed ISR version=N`, `answer ID
//! refused|unknown|outdated at=TIME`, `answer ID ISR version=N`, `delete START`, `compacted END`,
//! `lost BROKER`, `min N`.
//!
//! `fetch` subscribes the first time, with `anew`, and after a broker epoch change. Otherwise it
//! reports progress. Pending frames are sent immediately.

use std::collections::{BTreeMap, BTreeSet};

use millrace_model::{
    BrokerEpoch, BrokerId, EpochStart, ErrorCode, LeaderEpoch, LeaderEpochs, Offset,
    PartitionEpoch, Timestamp,
};
use millrace_replication::partition::{
    Acks, AlterResponse, Assignment, BrokerStatus, Effect, FollowerMessage, InSyncState, Leader,
    LeaderInput, LeaderMessage, Leadership, LogEnds, LogView, Position, ProposalId,
    ReplicaSettings, SessionId, Watermark,
};

use super::{Scripted, value};

#[derive(Default)]
pub(crate) struct Machine {
    leader: Option<Leader>,
    replicas: BTreeSet<BrokerId>,
    /// The last session of each follower.
    sessions: BTreeMap<BrokerId, SessionId>,
    broker_statuses: BTreeMap<BrokerId, BrokerStatus>,
    now: Timestamp,
}

impl Scripted for Machine {
    fn run(&mut self, words: &[&str]) -> Vec<String> {
        let mut lines = Vec::new();
        match words {
            ["lead", ..] => self.become_leader(words),
            ["alone", end] => {
                let end = Offset(end.parse().unwrap());
                self.leader = Some(Leader::single_replica(BrokerId(1), LeaderEpoch(5), end, 1));
            }
            _ => {
                let input = self.input(words);
                self.feed(input, &mut lines);
            }
        }
        let leader = self.leader.as_ref().expect("the script starts with `lead`");
        if words[0] == "tick" {
            let deadline = leader.next_deadline();
            assert!(
                deadline.is_none_or(|at| at > self.now),
                "a tick leaves no expired deadline"
            );
        }
        lines.push(format!(
            "hw={}{} isr={} {:?}",
            leader.high_watermark(),
            match leader.visible_end() {
                Some(_) => "",
                None => " (hidden)",
            },
            list(leader.in_sync()),
            leader.admit(Acks::All),
        ));
        lines
    }
}

impl Machine {
    fn become_leader(&mut self, words: &[&str]) {
        let number = |name: &str| value(words, name).unwrap().parse::<u64>().unwrap();
        self.replicas = brokers(value(words, "replicas").unwrap());
        self.sessions.clear();
        self.now = Timestamp(0);
        let status = BrokerStatus {
            broker_epoch: BrokerEpoch(1),
            eligible: true,
            has_disk_fault: false,
        };
        self.broker_statuses = self.replicas.iter().map(|id| (*id, status)).collect();
        let leadership = Leadership {
            broker: BrokerId(1),
            broker_epoch: BrokerEpoch(1),
            epoch: LeaderEpoch(5),
            replicas: self.replicas.clone(),
            in_sync: InSyncState {
                in_sync: brokers(value(words, "isr").unwrap()),
                partition_epoch: PartitionEpoch(0),
            },
            broker_statuses: self.broker_statuses.clone(),
            high_watermark: Offset(number("hw")),
        };
        let settings = ReplicaSettings {
            min_in_sync: u32::try_from(number("min")).unwrap(),
            max_lag_ms: value(words, "lag").map_or(30, |ms| ms.parse().unwrap()),
            disconnect_timeout_ms: 30,
            min_backoff_ms: 10,
            max_backoff_ms: 40,
            subscribe_timeout_ms: 100,
            catch_up_lag: 1_000,
        };
        let end = Offset(number("start"));
        let previous_epoch = EpochStart {
            epoch: LeaderEpoch(4),
            start: Offset::ZERO,
        };
        let ends = LogEnds {
            stored: Offset::ZERO,
            start: Offset::ZERO,
            durable: end,
            streamable: end,
            accepted: end,
        };
        let epochs = LeaderEpochs::from_starts(vec![previous_epoch]).unwrap();
        let log = LogView::new(ends, epochs);
        self.leader = Some(Leader::new(leadership, log, settings, self.now));
    }

    fn feed(&mut self, input: LeaderInput, lines: &mut Vec<String>) {
        let mut inputs = vec![input];
        while let Some(input) = inputs.pop() {
            let leader = self.leader.as_mut().expect("the script starts with `lead`");
            let (before, mut effects) = (leader.high_watermark(), Vec::new());
            leader.handle(self.now, input, &mut effects);
            assert!(
                leader.high_watermark() >= before,
                "the high watermark never decreases"
            );
            for effect in effects {
                lines.push(show(&effect));
                if let Effect::SendFrames {
                    to,
                    session,
                    watermark,
                    ..
                } = effect
                {
                    let next = watermark.end;
                    inputs.push(LeaderInput::FramesSent { to, session, next });
                }
            }
        }
    }

    fn input(&mut self, words: &[&str]) -> LeaderInput {
        let number = |text: &str| text.parse::<u64>().unwrap();
        if let Some(at) = value(words, "at") {
            self.now = Timestamp(at.parse().unwrap());
        }
        let state = |isr: &str| InSyncState {
            in_sync: brokers(isr),
            partition_epoch: PartitionEpoch(value(words, "version").unwrap().parse().unwrap()),
        };
        match *words {
            ["local", end, ..] => LeaderInput::LocalEnds {
                durable: Offset(number(end)),
                streamable: Offset(number(value(words, "writing").unwrap_or(end))),
            },
            ["delete", start, ..] => {
                let start = Offset(number(start));
                let stored = value(words, "stored").map_or(start, |at| Offset(number(at)));
                LeaderInput::LogStart { start, stored }
            }
            ["fetch", broker, end, ..] => LeaderInput::Message {
                from: BrokerId(broker.parse().unwrap()),
                message: self.fetch(
                    BrokerId(broker.parse().unwrap()),
                    Offset(number(end)),
                    words,
                ),
            },
            ["stand", broker, ..] => {
                let status = BrokerStatus {
                    broker_epoch: BrokerEpoch(number(value(words, "broker-epoch").unwrap())),
                    eligible: !words.contains(&"fenced"),
                    has_disk_fault: words.contains(&"disk-fault"),
                };
                self.broker_statuses
                    .insert(BrokerId(broker.parse().unwrap()), status);
                LeaderInput::BrokerStatuses(self.broker_statuses.clone())
            }
            ["lossy", broker, ..] => LeaderInput::LossyLink(BrokerId(broker.parse().unwrap())),
            ["tick", now] => {
                self.now = Timestamp(now.parse().unwrap());
                LeaderInput::Tick
            }
            ["committed", isr, ..] => {
                let state = state(isr);
                if let Some(replicas) = value(words, "replicas") {
                    self.replicas = brokers(replicas);
                }
                LeaderInput::Assigned(Assignment {
                    leader: Some(BrokerId(1)),
                    leader_epoch: LeaderEpoch(5),
                    partition_epoch: state.partition_epoch,
                    replicas: self.replicas.clone(),
                    in_sync: state.in_sync,
                })
            }
            ["answer", id, response, ..] => LeaderInput::ProposalResponse {
                id: ProposalId(number(id)),
                response: match response {
                    "refused" => AlterResponse::NotAttempted,
                    "unknown" => AlterResponse::Unknown,
                    "outdated" => AlterResponse::Outdated,
                    isr => AlterResponse::Committed(state(isr)),
                },
            },
            ["compacted", end] => LeaderInput::CompactedEnd(Offset(number(end))),
            ["lost", broker, ..] => {
                let to = BrokerId(broker.parse().unwrap());
                LeaderInput::SendingFailed {
                    to,
                    session: self.sessions[&to],
                    code: ErrorCode::BrokerNotAvailable,
                }
            }
            ["min", min] => LeaderInput::MinInSync(min.parse().unwrap()),
            _ => panic!("unknown command {words:?}"),
        }
    }

    fn fetch(&mut self, broker: BrokerId, end: Offset, words: &[&str]) -> FollowerMessage {
        let epoch = value(words, "epoch").map_or(5, |epoch| epoch.parse().unwrap());
        let existing = self.sessions.get(&broker).copied();
        let broker_epoch =
            value(words, "broker-epoch").map(|text| BrokerEpoch(text.parse().unwrap()));
        let broker_epoch = broker_epoch.or(existing.map(|session| session.broker_epoch));
        let broker_epoch = broker_epoch.unwrap_or(BrokerEpoch(1));
        let reused = existing
            .filter(|session| session.broker_epoch == broker_epoch && !words.contains(&"anew"));
        if let Some(session) = reused {
            return FollowerMessage::Progress {
                session,
                epoch: LeaderEpoch(epoch),
                end,
            };
        }
        let number = existing.map_or(1, |session| session.number + 1);
        let session = SessionId {
            broker_epoch,
            number,
        };
        self.sessions.insert(broker, session);
        let start = self
            .leader
            .as_ref()
            .expect("the script starts with `lead`")
            .epoch_start();
        let last = value(words, "last").map(|last| LeaderEpoch(last.parse().unwrap()));
        let last = last.or(Some(LeaderEpoch(if end > start { 5 } else { 4 })));
        FollowerMessage::Subscribe {
            session,
            epoch: LeaderEpoch(epoch),
            position: Position {
                end,
                last_epoch: last,
                log_start: Offset::ZERO,
            },
        }
    }
}

fn show(effect: &Effect) -> String {
    match effect {
        Effect::HighWatermark(offset) => format!("high watermark {offset}"),
        Effect::FailWaiting => "fail waiting requests".to_owned(),
        Effect::Propose(proposal) => format!(
            "propose #{} {} on version {}",
            proposal.id.0,
            list(&proposal.in_sync.keys().copied().collect()),
            proposal.partition_epoch
        ),
        Effect::Send { to, message, .. } => format!("to {to}: {}", show_message(message)),
        Effect::SendFrames {
            to,
            from,
            watermark,
            class,
            ..
        } => format!(
            "to {to}: frames from {from}, {}, {class:?}",
            show_watermark(*watermark)
        ),
        other => format!("{other:?}"),
    }
}

pub(crate) fn show_message(message: &LeaderMessage) -> String {
    match message {
        LeaderMessage::Frames(header) => format!(
            "frames {}..{}, {}",
            header.base,
            header.end,
            show_watermark(header.watermark)
        ),
        LeaderMessage::Watermark(watermark) => show_watermark(*watermark),
        LeaderMessage::Diverging { epoch, end } => format!("epoch {epoch} ends at {end}"),
        LeaderMessage::OutOfRange { log_start } => format!("out of range, start at {log_start}"),
        LeaderMessage::Rejected(code) => format!("refused, {code}"),
    }
}

fn show_watermark(mark: Watermark) -> String {
    format!(
        "hw {} start {} end {}",
        mark.high_watermark, mark.log_start, mark.end
    )
}

pub(crate) fn brokers(text: &str) -> BTreeSet<BrokerId> {
    text.split(',')
        .map(|broker| BrokerId(broker.parse().unwrap()))
        .collect()
}

fn list(brokers: &BTreeSet<BrokerId>) -> String {
    brokers
        .iter()
        .map(ToString::to_string)
        .collect::<Vec<_>>()
        .join(",")
}
