//! Drives a coordinator. After each command, the log is replayed into a second coordinator, whose
//! snapshot must match the first. It must also match if a partial checkpoint follows the log.
//!
//! A command is a time, a verb and `name=value` arguments. `command.rs` lists the requests. The
//! other commands are `settings NAME=VALUE ...`, `load TOPICS`, `topics TOPICS`, `tick`, `withdraw
//! TICKET`, `hurry TICKET`, `hold` (writes stay in flight until `written N`), `fail N CODE`,
//! `restart` (a new coordinator replays the log) and `snapshot` (a restart from a snapshot).
//!
//! Generated ids appear in commands and traces as `NAME-#N`, with N starting at 1.

use std::sync::Arc;

use millrace_groups::{
    Coordinator, Effect, GroupSettings, Input, LogBatch, Ticket, TopicsImage, WriteId,
};
use millrace_model::{ErrorCode, Timestamp};

use super::log::{self, replay};
use super::{Scripted, command, show};

pub(crate) struct Machine {
    settings: GroupSettings,
    coordinator: Coordinator,
    topics: Arc<TopicsImage>,
    seed: u64,
    /// The durable batches.
    log: Vec<LogBatch>,
    in_flight: Vec<(WriteId, LogBatch)>,
    is_holding: bool,
    has_failed: bool,
    names: show::Names,
}

impl Default for Machine {
    fn default() -> Self {
        let settings = GroupSettings {
            initial_rebalance_delay_ms: 3_000,
            ..GroupSettings::default()
        };
        Self {
            coordinator: Coordinator::new(settings.clone(), 1),
            settings,
            topics: Arc::default(),
            seed: 1,
            log: Vec::new(),
            in_flight: Vec::new(),
            is_holding: false,
            has_failed: false,
            names: show::Names::default(),
        }
    }
}

impl Scripted for Machine {
    fn run(&mut self, words: &[&str]) -> Vec<String> {
        let line = self.names.resolve(&words.join(" "));
        let words: Vec<&str> = line.split_whitespace().collect();
        let (now, words) = words.split_first().unwrap();
        let now = Timestamp(now.parse().unwrap());
        let mut lines = Vec::new();
        let number = |word: &str| word.parse::<u64>().unwrap();
        match words {
            ["settings", changes @ ..] => {
                changes
                    .iter()
                    .for_each(|change| command::set(&mut self.settings, change));
                self.coordinator = Coordinator::new(self.settings.clone(), self.seed);
            }
            ["load", topics @ ..] => {
                self.topics = Arc::new(command::topics(topics));
                self.load(now, &mut lines);
            }
            ["topics", topics @ ..] => {
                self.topics = Arc::new(command::topics(topics));
                self.handle_input(now, Input::Topics(Arc::clone(&self.topics)), &mut lines);
            }
            ["tick"] => self.handle_input(now, Input::Tick, &mut lines),
            ["withdraw", ticket] => {
                let withdrawn = Input::Withdrawn(Ticket(number(ticket)));
                self.handle_input(now, withdrawn, &mut lines);
            }
            ["hurry", ticket] => {
                let release = Input::ReleaseHeartbeat(Ticket(number(ticket)));
                self.handle_input(now, release, &mut lines);
            }
            ["hold"] => self.is_holding = true,
            ["written", write] => {
                let write = WriteId(number(write));
                self.make_durable(write);
                self.handle_input(now, Input::Written(write), &mut lines);
            }
            ["fail", write, code] => {
                let code = ErrorCode::from_i16(code.parse().unwrap());
                self.handle_input(
                    now,
                    Input::WriteFailed(WriteId(number(write)), code),
                    &mut lines,
                );
                self.has_failed = true;
            }
            ["restart"] => {
                self.in_flight.clear();
                self.restart(now, &mut lines);
            }
            ["snapshot"] => {
                self.log = self.coordinator.snapshot();
                self.restart(now, &mut lines);
            }
            [verb, ticket, rest @ ..] => {
                let (client, request) = command::request(verb, rest, &self.topics);
                let input = Input::Request {
                    ticket: Ticket(number(ticket)),
                    client,
                    request,
                };
                self.handle_input(now, input, &mut lines);
            }
            other => panic!("unknown command {other:?}"),
        }
        if !self.has_failed {
            self.check_replay();
        }
        lines
    }
}

impl Machine {
    fn handle_input(&mut self, now: Timestamp, input: Input, lines: &mut Vec<String>) {
        let mut effects = Vec::new();
        self.coordinator.handle(now, input, &mut effects);
        self.execute(now, effects, lines);
    }

    fn execute(&mut self, now: Timestamp, effects: Vec<Effect>, lines: &mut Vec<String>) {
        let mut last = None;
        for effect in effects {
            lines.extend(show::effect(&effect, &mut self.names, &self.topics));
            if let Effect::Append { write, batch } = effect {
                self.in_flight.push((write, batch));
                last = Some(write);
            }
        }
        if let Some(write) = last.filter(|_| !self.is_holding) {
            self.make_durable(write);
            self.handle_input(now, Input::Written(write), lines);
        }
    }

    fn make_durable(&mut self, write: WriteId) {
        let in_flight = std::mem::take(&mut self.in_flight);
        for (at, batch) in in_flight {
            match at <= write {
                true => self.log.push(batch),
                false => self.in_flight.push((at, batch)),
            }
        }
    }

    fn restart(&mut self, now: Timestamp, lines: &mut Vec<String>) {
        self.seed += 1;
        self.coordinator = replay(&self.settings, self.seed, &self.log);
        (self.is_holding, self.has_failed) = (false, false);
        self.load(now, lines);
    }

    fn load(&mut self, now: Timestamp, lines: &mut Vec<String>) {
        let mut effects = Vec::new();
        let topics = Arc::clone(&self.topics);
        self.coordinator.loaded(now, topics, &mut effects);
        self.execute(now, effects, lines);
    }

    fn check_replay(&self) {
        let in_flight = self.in_flight.iter().map(|(_, batch)| batch);
        let mut log: Vec<LogBatch> = self.log.iter().chain(in_flight).cloned().collect();
        let read = |log: &[LogBatch]| {
            let snapshot = replay(&self.settings, 0, log).snapshot();
            snapshot.iter().map(log::read).collect::<Vec<_>>()
        };
        let snapshot = self.coordinator.snapshot();
        let expected: Vec<_> = snapshot.iter().map(log::read).collect();
        assert_eq!(read(&log), expected, "from the log");
        assert_eq!(read(&snapshot), expected, "from the snapshot");
        for part in log::split_checkpoint(snapshot, 1) {
            log.push(part);
            assert_eq!(read(&log), expected, "from a truncated checkpoint");
        }
    }
}
