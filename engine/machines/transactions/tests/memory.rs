//! Measures the coordinator's memory per transactional id. This is a separate test binary because
//! the counting allocator is global.

#![allow(
    clippy::unwrap_used,
    clippy::panic,
    reason = "a test fails by panicking"
)]

use millrace_model::{BrokerId, LeaderEpoch, ProducerId, Timestamp};
use millrace_testkit::allocator::{CountingAllocator, live_bytes};
use millrace_transactions::{
    AddPartitions, Coordinator, Effect, InitProducer, Input, Leader, Producer, Request, Response,
    Ticket, TransactionSettings,
};

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

const IDS: usize = 10_000;
const OPEN: usize = 1_000;
/// The guaranteed limit per id.
const MAX_BYTES: usize = 1_024;

struct Shell {
    coordinator: Coordinator,
    next_ticket: u64,
    timers: usize,
}

impl Shell {
    fn call(&mut self, request: Request) -> Response {
        self.next_ticket += 1;
        let ticket = Ticket(self.next_ticket);
        let mut inputs = vec![Input::Request { ticket, request }];
        let mut reply = None;
        while let Some(input) = inputs.pop() {
            let mut effects = Vec::new();
            self.handle(input, &mut effects);
            for effect in effects {
                match effect {
                    Effect::Append { write, .. } => inputs.push(Input::Written(write)),
                    Effect::Respond { response, .. } => reply = Some(response),
                    Effect::WakeAt(_) => self.timers += 1,
                    _ => {}
                }
            }
        }
        reply.unwrap()
    }

    fn handle(&mut self, input: Input, effects: &mut Vec<Effect>) {
        let leaders = |_: &str, _: u32| Leader::At(BrokerId(1));
        self.coordinator
            .handle(Timestamp(0), &leaders, input, effects);
    }
}

#[test]
fn an_id_takes_less_than_a_kibibyte_and_no_timer() {
    let before = live_bytes();
    let mut coordinator = Coordinator::new(TransactionSettings::default(), LeaderEpoch(1));
    let leaders = |_: &str, _: u32| Leader::At(BrokerId(1));
    coordinator.loaded(Timestamp(0), &leaders, &mut Vec::new());
    let mut shell = Shell {
        coordinator,
        next_ticket: 0,
        timers: 0,
    };
    let (first, count) = (ProducerId(0), u32::try_from(2 * IDS).unwrap());
    shell.handle(Input::ProducerIds { first, count }, &mut Vec::new());
    for at in 0..IDS {
        let transactional_id = format!("an-application-with-a-long-name-{at}");
        let response = shell.call(Request::Init(InitProducer {
            transactional_id: Some(transactional_id.clone()),
            timeout_ms: 60_000,
            producer: Producer::NONE,
        }));
        let Response::Initialized(producer) = response else {
            panic!("{response:?}");
        };
        if at < OPEN {
            let topics = ["an-output-topic", "its-changelog", "__consumer_offsets"];
            let partitions = topics.into_iter().flat_map(|it| [(it, 1), (it, 2)]);
            let added = shell.call(Request::Add(AddPartitions {
                transactional_id,
                producer,
                partitions: partitions.collect(),
            }));
            assert_eq!(added, Response::Added);
        }
    }
    let allocated = usize::try_from(live_bytes() - before).unwrap();
    assert!(
        allocated < IDS * MAX_BYTES,
        "{} bytes for each id",
        allocated / IDS
    );
    assert!(shell.timers <= 2, "{} timers", shell.timers);
}
