//! Runs `scripts/*.txt`. A line that starts with `>` is a command, and the following lines are its
//! expected effects. `UPDATE_SCRIPTS=1` rewrites the traces. Review them before committing.
//!
//! A command is a time in milliseconds, a verb and arguments. Events due by that time run first.
//!
//! - `init ID [P/E] [timeout=MS]`, `add ID P/E a-0 b-1`, `verify ID P/E a-0`, `end ID P/E commit|abort tv1|tv2`,
//!   `list [states=A,B] [ids=P,Q] [open=MS] [pattern=R]`, `describe ID`
//! - `settings level=0|1|2 hold=MS max-timeout=MS expiration=MS max-ids=N max-write=BYTES`, before all others
//! - `hold`: writes stay in flight until `written N` or `fail N CODE`
//! - `marked N CODE ...`: the leader's result for a marker, per partition; no code means no
//!   response
//! - `leaders a-0=2 b-1=none c-0=gone`: broker 1 leads all other partitions
//! - `fail-over`, `withdraw TICKET`, `pass`
//!
//! Tickets are counted from 1.

#![allow(
    clippy::unwrap_used,
    clippy::panic,
    dead_code,
    reason = "a test fails by panicking, and each uses its part of the shell"
)]

use crate::shell;

use millrace_model::{BrokerId, ErrorCode, LeaderEpoch};
use millrace_testkit::script::{self, Scripted};
use millrace_transactions::{
    Coordinator, Flow, InitProducer, Input, Leader, ListFilter, MarkerId, Outcome, Partitions,
    Producer, Request, Ticket, TransactionSettings, TransactionVersion, WriteId,
};
use shell::{Shell, add_partitions, end, producer};

fn run_script(name: &str) {
    let mut shell = Shell::new(TransactionVersion::Tv2);
    shell.holds_markers = true;
    script::play(env!("CARGO_MANIFEST_DIR"), name, shell);
}

impl Scripted for Shell {
    fn run(&mut self, words: &[&str]) -> Vec<String> {
        self.trace.clear();
        run(self, words);
        self.check_replay();
        self.trace.clone()
    }
}

fn run(shell: &mut Shell, words: &[&str]) {
    let (now, words) = words.split_first().unwrap();
    shell.advance(now.parse::<i64>().unwrap() - shell.now);
    let number = |word: &str| word.parse::<u64>().unwrap();
    match words {
        ["settings", changes @ ..] => {
            changes
                .iter()
                .for_each(|change| set(&mut shell.settings, change));
            shell.coordinator = Coordinator::new(shell.settings.clone(), LeaderEpoch(1));
            shell.fail_over();
        }
        ["pass"] => {}
        ["hold"] => shell.holds_writes = true,
        ["written", write] => shell.complete_write(WriteId(number(write))),
        ["fail", write, code] => {
            shell.handle_input(Input::WriteFailed(WriteId(number(write)), error(code)));
        }
        ["marked", marker, codes @ ..] => {
            let codes = codes.iter().map(|code| error(code)).collect();
            shell.handle_marker(MarkerId(number(marker)), codes);
        }
        ["leaders", changes @ ..] => {
            for change in changes {
                let (partition, leader) = change.split_once('=').unwrap();
                let leader = match leader {
                    "none" => Leader::None,
                    "gone" => Leader::Deleted,
                    broker => Leader::At(BrokerId(broker.parse().unwrap())),
                };
                let (topic, partition) = self::partition(partition);
                shell
                    .leaders
                    .0
                    .insert((topic.to_owned(), partition), leader);
            }
            shell.handle_input(Input::LeadersChanged);
        }
        ["fail-over"] => {
            shell.holds_writes = false;
            shell.fail_over();
        }
        ["withdraw", ticket] => shell.handle_input(Input::Withdrawn(Ticket(number(ticket)))),
        [verb, words @ ..] => {
            shell.submit(request(verb, words));
        }
        [] => panic!("a time without a command"),
    }
}

fn request(verb: &str, words: &[&str]) -> Request {
    let value = |name: &str| {
        let prefix = format!("{name}=");
        words.iter().find_map(|word| word.strip_prefix(&*prefix))
    };
    match (verb, words) {
        ("init", [id, rest @ ..]) => {
            let claimed = rest.iter().find(|word| word.contains('/'));
            Request::Init(InitProducer {
                transactional_id: Some((*id).to_owned()),
                timeout_ms: value("timeout").unwrap_or("60000").parse().unwrap(),
                producer: claimed.map_or(Producer::NONE, |claimed| parse_producer(claimed)),
            })
        }
        ("add" | "verify", [id, sender, partitions @ ..]) => {
            let partitions: Vec<(&str, u32)> = partitions.iter().map(|it| partition(it)).collect();
            let request = add_partitions(id, parse_producer(sender), &partitions);
            match verb {
                "add" => Request::Add(request),
                _ => Request::Verify(request),
            }
        }
        ("end", [id, sender, outcome, flow]) => {
            let outcome = match *outcome {
                "commit" => Outcome::Commit,
                _ => Outcome::Abort,
            };
            let flow = match *flow {
                "tv1" => Flow::Tv1,
                _ => Flow::Tv2,
            };
            end(id, parse_producer(sender), outcome, flow)
        }
        ("list", _) => {
            let states = value("states").unwrap_or_default().split(',');
            let states = states.filter(|state| !state.is_empty());
            let states: Vec<String> = states.map(str::to_owned).collect();
            let ids = value("ids").unwrap_or_default().split(',');
            let ids: Vec<i64> = ids.filter_map(|id| id.parse().ok()).collect();
            let open_for_ms = value("open").unwrap_or("-1").parse().unwrap();
            let filter = ListFilter::new(&states, &ids, open_for_ms, value("pattern"));
            Request::List(filter.unwrap().0)
        }
        ("describe", [id]) => Request::Describe {
            transactional_id: (*id).to_owned(),
        },
        other => panic!("unknown command {other:?}"),
    }
}

fn set(settings: &mut TransactionSettings, change: &str) {
    let (name, value) = change.split_once('=').unwrap();
    let number = value.parse().unwrap();
    match name {
        "level" => {
            settings.version = match value {
                "0" => TransactionVersion::Tv0,
                "1" => TransactionVersion::Tv1,
                _ => TransactionVersion::Tv2,
            }
        }
        "hold" => settings.hold_max_ms = number,
        "max-timeout" => settings.max_timeout_ms = number,
        "expiration" => settings.expiration_ms = number.into(),
        "max-ids" => settings.max_ids = number,
        "max-write" => settings.max_write_bytes = value.parse().unwrap(),
        other => panic!("unknown setting {other}"),
    }
}

fn error(code: &str) -> ErrorCode {
    ErrorCode::from_i16(code.parse().unwrap())
}

fn parse_producer(text: &str) -> Producer {
    let (id, epoch) = text.split_once('/').unwrap();
    producer(id.parse().unwrap(), epoch.parse().unwrap())
}

fn partition(text: &str) -> (&str, u32) {
    let (topic, partition) = text.rsplit_once('-').unwrap();
    (topic, partition.parse().unwrap())
}

#[test]
fn sets_of_partitions_are_read() {
    let partitions: Partitions = [partition("__consumer_offsets-7")].into_iter().collect();
    assert!(partitions.contains("__consumer_offsets", 7));
}

macro_rules! scripts {
    ($($name:ident)*) => {
        $(
            #[test]
            fn $name() {
                run_script(concat!(stringify!($name), ".txt"));
            }
        )*
    };
}

scripts! {
    commit_over_three_brokers
    coordinator_moves
    timeout_tv1
    timeout_tv2
    takeover
    waiting_for_completion
    leaders_reject_markers
    topic_deleted
    side_by_side
    durability
    expiry
    lists
    limits
    offsets_only
}

millrace_testkit::detected_faults! { millrace_transactions::planted:
    detects_response_before_write: ResponseBeforeWrite by durability;
    detects_missing_retry_of_rejected_marker: RejectedMarkerNotRetried by leaders_reject_markers;
    detects_markers_sent_before_prepare_record: MarkerBeforeWritten by durability;
    detects_markers_lost_on_coordinator_move: EndNotResumed by coordinator_moves;
    detects_end_txn_from_another_producer: EpochNotCompared by timeout_tv1;
    detects_timeout_without_fencing: TimeoutDoesNotFence by timeout_tv2;
    detects_missing_marker_for_late_partition: LaterPartitionForgotten by commit_over_three_brokers;
}
