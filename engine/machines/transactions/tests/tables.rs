//! Checks the response in each state against an independent copy of the state tables of Kafka's
//! protocol.

#![allow(
    clippy::unwrap_used,
    clippy::panic,
    dead_code,
    reason = "a test fails by panicking, and each uses its part of the shell"
)]

use crate::shell;

use millrace_model::{ErrorCode, ProducerId};
use millrace_transactions::codes::{Api, NOT_IN_TRANSACTION, code_for};
use millrace_transactions::{
    Flow, InitProducer, Input, Outcome, Producer, Request, Response, TransactionState,
    TransactionVersion,
};
use shell::{Shell, add_partitions, end, init, init_producer, producer};

const ID: &str = "tx-a";
const DONE: ErrorCode = ErrorCode::None;
const FENCED: ErrorCode = ErrorCode::ProducerFenced;
const CONCURRENT: ErrorCode = ErrorCode::ConcurrentTransactions;
const INVALID: ErrorCode = ErrorCode::InvalidTxnState;

fn code(response: &Response) -> ErrorCode {
    match response {
        Response::Failed(code) => *code,
        _ => ErrorCode::None,
    }
}

fn state(shell: &mut Shell) -> TransactionState {
    let transactional_id = ID.to_owned();
    match shell.call(Request::Describe { transactional_id }) {
        Response::Described(described) => described.state,
        other => panic!("{other:?}"),
    }
}

/// Returns an id in this state and its producer. In TV2, the previous epoch belongs to the same
/// producer.
fn shell_in_state(state: TransactionState, flow: Flow) -> (Shell, Producer) {
    let version = match flow {
        Flow::Tv1 => TransactionVersion::Tv1,
        Flow::Tv2 => TransactionVersion::Tv2,
    };
    let mut shell = Shell::new(version);
    let first = init_producer(&mut shell, ID, Producer::NONE);
    let holder = init_producer(&mut shell, ID, first);
    if state == TransactionState::Empty {
        return (shell, holder);
    }
    let added = shell.call(Request::Add(add_partitions(ID, holder, &[("t", 0)])));
    assert_eq!(added, Response::Added);
    let outcome = match state {
        TransactionState::PrepareCommit | TransactionState::CompleteCommit => Outcome::Commit,
        TransactionState::PrepareAbort | TransactionState::CompleteAbort => Outcome::Abort,
        _ => return (shell, holder),
    };
    shell.holds_markers = state.is_ending();
    let Response::Ended(next) = shell.call(end(ID, holder, outcome, flow)) else {
        panic!("expected Response::Ended");
    };
    (shell, next)
}

fn check_ends(flow: Flow, is_repeat: bool, expected: [(TransactionState, [ErrorCode; 2]); 6]) {
    for (from, codes) in expected {
        for (outcome, expected) in [Outcome::Commit, Outcome::Abort].into_iter().zip(codes) {
            let (mut shell, current) = shell_in_state(from, flow);
            let sender = match is_repeat {
                true => producer(current.id.0, current.epoch.0 - 1),
                false => current,
            };
            let response = shell.call(end(ID, sender, outcome, flow));
            let cell = format!("{from:?} {flow:?} {outcome:?} repeat: {is_repeat}");
            assert_eq!(code(&response), expected, "{cell}");
            if let Response::Ended(next) = response {
                let bumps_epoch = flow == Flow::Tv2 && !is_repeat;
                let epoch = current.epoch.0 + i16::from(bumps_epoch);
                assert_eq!(next, producer(current.id.0, epoch), "{cell}");
            } else {
                assert_eq!(state(&mut shell), from, "{cell}: a refusal changes nothing");
            }
            shell.check_replay();
        }
    }
}

#[test]
fn end_txn_in_tv1() {
    let expected = [
        (TransactionState::Ongoing, [DONE, DONE]),
        (TransactionState::PrepareCommit, [CONCURRENT, CONCURRENT]),
        (TransactionState::PrepareAbort, [CONCURRENT, CONCURRENT]),
        (TransactionState::CompleteCommit, [DONE, INVALID]),
        (TransactionState::CompleteAbort, [INVALID, DONE]),
        (TransactionState::Empty, [INVALID, INVALID]),
    ];
    check_ends(Flow::Tv1, false, expected);
}

#[test]
fn end_txn_in_tv2() {
    let expected = [
        (TransactionState::Ongoing, [DONE, DONE]),
        (TransactionState::PrepareCommit, [CONCURRENT, CONCURRENT]),
        (TransactionState::PrepareAbort, [CONCURRENT, CONCURRENT]),
        (TransactionState::CompleteCommit, [INVALID, DONE]),
        (TransactionState::CompleteAbort, [INVALID, DONE]),
        (TransactionState::Empty, [INVALID, DONE]),
    ];
    check_ends(Flow::Tv2, false, expected);
}

#[test]
fn retried_end_txn_in_tv2() {
    let expected = [
        (TransactionState::Ongoing, [FENCED, FENCED]),
        (TransactionState::PrepareCommit, [CONCURRENT, CONCURRENT]),
        (TransactionState::PrepareAbort, [CONCURRENT, CONCURRENT]),
        (TransactionState::CompleteCommit, [DONE, INVALID]),
        (TransactionState::CompleteAbort, [FENCED, DONE]),
        (TransactionState::Empty, [FENCED, FENCED]),
    ];
    check_ends(Flow::Tv2, true, expected);
}

#[test]
fn end_txn_from_another_producer() {
    for flow in [Flow::Tv1, Flow::Tv2] {
        let (mut shell, current) = shell_in_state(TransactionState::Ongoing, flow);
        for (sender, expected) in [
            (
                producer(current.id.0 + 1, current.epoch.0),
                ErrorCode::InvalidProducerIdMapping,
            ),
            (producer(current.id.0, current.epoch.0 + 1), FENCED),
            (producer(current.id.0, current.epoch.0 - 1), FENCED),
        ] {
            for outcome in [Outcome::Commit, Outcome::Abort] {
                assert_eq!(code(&shell.call(end(ID, sender, outcome, flow))), expected);
            }
        }
        let unknown = shell.call(end("other", current, Outcome::Commit, flow));
        assert_eq!(code(&unknown), ErrorCode::InvalidProducerIdMapping);
    }
}

/// In TV1, the next transaction has the same epoch. A deposed coordinator that does not know of it
/// must not report it as committed.
#[test]
fn a_retried_end_txn_waits_for_a_later_durable_record() {
    for flow in [Flow::Tv1, Flow::Tv2] {
        let (mut shell, next) = shell_in_state(TransactionState::CompleteCommit, flow);
        let last = producer(next.id.0, next.epoch.0 - i16::from(flow == Flow::Tv2));
        shell.holds_writes = true;
        let ticket = shell.submit(end(ID, last, Outcome::Commit, flow));
        assert!(!shell.responses.contains_key(&ticket));
        let write = shell.in_flight[0].0;
        shell.complete_write(write);
        assert_eq!(shell.responses[&ticket], Response::Ended(next));
    }
}

/// A TV2 retry proves nothing about a transaction that another producer ended in TV1.
#[test]
fn end_txn_from_a_fenced_producer_is_not_a_retry() {
    for outcome in [Outcome::Commit, Outcome::Abort] {
        let mut shell = Shell::new(TransactionVersion::Tv2);
        let first = init_producer(&mut shell, ID, Producer::NONE);
        let second = init_producer(&mut shell, ID, Producer::NONE);
        shell.call(Request::Add(add_partitions(ID, second, &[("t", 0)])));
        shell.call(end(ID, second, outcome, Flow::Tv1));
        let late = shell.call(end(ID, first, outcome, Flow::Tv2));
        assert_eq!(code(&late), FENCED);
    }
}

fn init_as(id: Option<&str>, timeout_ms: i32, producer: Producer) -> Request {
    Request::Init(InitProducer {
        transactional_id: id.map(str::to_owned),
        timeout_ms,
        producer,
    })
}

#[test]
fn invalid_init_producer_id_is_rejected_in_every_state() {
    let mut shell = Shell::new(TransactionVersion::Tv2);
    for partial in [producer(-1, 3), producer(4_000, -1)] {
        let response = shell.call(init(ID, partial));
        assert_eq!(code(&response), ErrorCode::InvalidRequest);
    }
    let response = shell.call(init("", Producer::NONE));
    assert_eq!(code(&response), ErrorCode::InvalidRequest);
    let response = shell.call(init(&"x".repeat(32_768), Producer::NONE));
    assert_eq!(code(&response), ErrorCode::InvalidRequest);
    for timeout_ms in [i32::MIN, -1, 0, 900_001] {
        let response = shell.call(init_as(Some(ID), timeout_ms, Producer::NONE));
        assert_eq!(code(&response), ErrorCode::InvalidTransactionTimeout);
        // A producer without transactions has none to abort.
        let plain = shell.call(init_as(None, timeout_ms, Producer::NONE));
        assert!(matches!(plain, Response::Initialized(it) if it.epoch.0 == 0));
    }
    assert_eq!(shell.coordinator.ids(), 0);
    let response = shell.call(init_as(Some(ID), 900_000, Producer::NONE));
    assert!(matches!(response, Response::Initialized(it) if it.epoch.0 == 0));
}

#[test]
fn new_producers_start_at_epoch_0() {
    let mut shell = Shell::new(TransactionVersion::Tv2);
    let mut observed = Vec::new();
    for request in [
        init_as(None, 0, Producer::NONE),
        init_as(None, 0, Producer::NONE),
        init(ID, Producer::NONE),
        // Its id has expired.
        init("tx-b", producer(77, 5)),
    ] {
        let Response::Initialized(it) = shell.call(request) else {
            panic!("expected Response::Initialized");
        };
        assert!(it.epoch.0 == 0 && !observed.contains(&it.id));
        observed.push(it.id);
    }
}

#[test]
fn init_producer_id_waits_for_pending_transitions() {
    for from in [
        TransactionState::PrepareCommit,
        TransactionState::PrepareAbort,
    ] {
        let (mut shell, current) = shell_in_state(from, Flow::Tv2);
        for claimed in [Producer::NONE, current, producer(1, 1)] {
            assert_eq!(code(&shell.call(init(ID, claimed))), CONCURRENT);
        }
    }
    let (mut shell, current) = shell_in_state(TransactionState::Empty, Flow::Tv2);
    shell.holds_writes = true;
    shell.submit(init(ID, current));
    assert_eq!(code(&shell.call(init(ID, current))), CONCURRENT);
    assert_eq!(code(&shell.call(init(ID, Producer::NONE))), CONCURRENT);
}

#[test]
fn init_producer_id_after_a_transaction() {
    for from in [
        TransactionState::Empty,
        TransactionState::CompleteCommit,
        TransactionState::CompleteAbort,
    ] {
        let next = |increment: i16| {
            move |current: Producer| producer(current.id.0, current.epoch.0 + increment)
        };
        // Initialize without a producer, then with one, then retry. A failover changes nothing.
        for fails_over in [false, true] {
            let (mut shell, current) = shell_in_state(from, Flow::Tv2);
            let first = init_producer(&mut shell, ID, Producer::NONE);
            assert_eq!(first, next(1)(current));
            if fails_over {
                shell.fail_over();
            }
            assert_eq!(
                code(&shell.call(init(ID, current))),
                FENCED,
                "the previous producer is fenced"
            );
            let second = init_producer(&mut shell, ID, first);
            assert_eq!(second, next(2)(current));
            if fails_over {
                shell.fail_over();
            }
            assert_eq!(
                init_producer(&mut shell, ID, first),
                second,
                "a retry is idempotent"
            );
            assert_eq!(
                init_producer(&mut shell, ID, first),
                second,
                "a second retry is idempotent"
            );
            for other in [
                current,
                producer(current.id.0, current.epoch.0 + 9),
                producer(current.id.0 + 1, second.epoch.0),
            ] {
                assert_eq!(code(&shell.call(init(ID, other))), FENCED);
            }
            shell.check_replay();
        }
    }
}

#[test]
fn init_producer_id_during_a_transaction() {
    let levels = [
        TransactionVersion::Tv0,
        TransactionVersion::Tv1,
        TransactionVersion::Tv2,
    ];
    for version in levels {
        let open_transaction = || {
            let mut shell = Shell::new(version);
            let long_fenced = init_producer(&mut shell, ID, Producer::NONE);
            let current = init_producer(&mut shell, ID, Producer::NONE);
            shell.call(Request::Add(add_partitions(ID, current, &[("t", 0)])));
            (shell, long_fenced, current)
        };
        // Another producer takes over. The fencing epoch is never returned to a client.
        let (mut shell, long_fenced, current) = open_transaction();
        assert_eq!(code(&shell.call(init(ID, Producer::NONE))), CONCURRENT);
        assert_eq!(state(&mut shell), TransactionState::CompleteAbort);
        assert_eq!(code(&shell.call(init(ID, current))), FENCED);
        let successor = init_producer(&mut shell, ID, Producer::NONE);
        assert_eq!(successor, producer(current.id.0, current.epoch.0 + 2));
        // The current producer requests and receives a new epoch.
        let (mut shell, ..) = open_transaction();
        assert_eq!(code(&shell.call(init(ID, current))), CONCURRENT);
        let retried = init_producer(&mut shell, ID, current);
        assert_eq!(retried, producer(current.id.0, current.epoch.0 + 1));
        // A producer that was fenced long ago has no effect.
        let (mut shell, ..) = open_transaction();
        assert_eq!(code(&shell.call(init(ID, long_fenced))), FENCED);
        assert_eq!(state(&mut shell), TransactionState::Ongoing);
        let committed = shell.call(end(ID, current, Outcome::Commit, Flow::Tv1));
        assert_eq!(code(&committed), DONE);
    }
}

/// While replicas are missing, every attempt fails, and the next coordinator has only the log.
#[test]
fn failed_init_producer_id_consumes_no_epochs() {
    let mut shell = Shell::new(TransactionVersion::Tv2);
    let current = init_producer(&mut shell, ID, Producer::NONE);
    shell.call(Request::Add(add_partitions(ID, current, &[("t", 0)])));
    shell.holds_writes = true;
    for _ in 0..10 {
        shell.submit(init(ID, Producer::NONE));
        let (write, _) = shell.in_flight[0];
        shell.handle_input(Input::WriteFailed(write, ErrorCode::NotEnoughReplicas));
        shell.fail_over();
    }
    shell.holds_writes = false;
    assert_eq!(state(&mut shell), TransactionState::Ongoing);
    assert_eq!(code(&shell.call(init(ID, Producer::NONE))), CONCURRENT);
    let next = init_producer(&mut shell, ID, Producer::NONE);
    assert_eq!(next, producer(current.id.0, current.epoch.0 + 2));
}

/// Epoch 32766 is the last that a client is given, and 32767 only fences.
#[test]
fn epoch_exhaustion_changes_the_producer_id() {
    for (version, flow) in [
        (TransactionVersion::Tv1, Flow::Tv1),
        (TransactionVersion::Tv2, Flow::Tv2),
    ] {
        let last = producer(7, 32_766);
        let is_new = |it: Producer| it.id != last.id && it.epoch.0 == 0;
        let shell = || Shell::with_producer(version, ID, last);

        let mut it = shell();
        let next = init_producer(&mut it, ID, last);
        assert!(is_new(next));
        it.fail_over();
        assert_eq!(
            init_producer(&mut it, ID, last),
            next,
            "a retry after failover is idempotent"
        );

        for fails_over in [false, true] {
            // The end of a transaction.
            let mut it = shell();
            it.call(Request::Add(add_partitions(ID, last, &[("t", 0)])));
            it.holds_markers = true;
            let Response::Ended(next) = it.call(end(ID, last, Outcome::Commit, flow)) else {
                panic!("expected Response::Ended");
            };
            assert_eq!(is_new(next), flow == Flow::Tv2);
            if fails_over {
                it.fail_over();
            }
            it.respond_to_markers(ErrorCode::None);
            it.holds_markers = false;
            let repeated = it.call(end(ID, last, Outcome::Commit, flow));
            assert_eq!(repeated, Response::Ended(next));
            let next = init_producer(&mut it, ID, next);
            assert!(next.epoch.0 <= 1 && next.id != last.id);

            // Its timeout.
            let mut it = shell();
            it.call(Request::Add(add_partitions(ID, last, &[("t", 0)])));
            it.holds_markers = true;
            it.advance(61_000);
            if fails_over {
                it.fail_over();
            }
            it.respond_to_markers(ErrorCode::None);
            let next = init_producer(&mut it, ID, last);
            assert!(is_new(next));
        }
    }
}

#[test]
fn error_codes_by_version() {
    let fenced = |api, version| code_for(api, version, FENCED);
    for (api, first) in [
        (Api::InitProducerId, 4),
        (Api::AddPartitionsToTxn, 2),
        (Api::AddOffsetsToTxn, 2),
        (Api::EndTxn, 2),
    ] {
        assert_eq!(fenced(api, first - 1), ErrorCode::InvalidProducerEpoch);
        assert_eq!(fenced(api, first), FENCED);
        assert_eq!(code_for(api, 0, CONCURRENT), CONCURRENT);
    }
    let rows = [
        // The coordinator's code, then Produce 10, 11 and 12, then TxnOffsetCommit 1, 3, 4 and 5.
        (NOT_IN_TRANSACTION, [48, 120, 120], [48, 48, 120, 120]),
        (FENCED, [47, 47, 47], [47, 47, 47, 47]),
        (
            ErrorCode::InvalidProducerIdMapping,
            [49, 49, 49],
            [49, 49, 49, 49],
        ),
        (CONCURRENT, [19, 19, 51], [15, 14, 14, 51]),
        (
            ErrorCode::CoordinatorLoadInProgress,
            [19, 19, 19],
            [15, 14, 14, 14],
        ),
        (ErrorCode::NotCoordinator, [19, 19, 19], [16, 16, 16, 16]),
        (
            ErrorCode::BrokerNotAvailable,
            [19, 19, 19],
            [15, 14, 14, 14],
        ),
    ];
    for (response, produce, offsets) in rows {
        let code_of = |api, version| code_for(api, version, response) as i16;
        assert_eq!([10, 11, 12].map(|it| code_of(Api::Produce, it)), produce);
        let commit = [1, 3, 4, 5].map(|it| code_of(Api::TxnOffsetCommit, it));
        assert_eq!(commit, offsets);
    }
}

#[test]
fn unencodable_partitions_are_rejected() {
    let (mut shell, current) = shell_in_state(TransactionState::Empty, Flow::Tv2);
    let too_long = "t".repeat(32_768);
    for partition in [("t", 1 << 31), (too_long.as_str(), 0)] {
        let response = shell.call(Request::Add(add_partitions(ID, current, &[partition])));
        assert_eq!(code(&response), ErrorCode::InvalidRequest);
    }
    assert_eq!(state(&mut shell), TransactionState::Empty);
}

#[test]
fn an_unavailable_producer_id_is_a_retriable_error() {
    let mut shell = Shell::new(TransactionVersion::Tv2);
    shell.has_ids = false;
    shell.fail_over();
    let response = shell.call(init(ID, Producer::NONE));
    assert_eq!(code(&response), ErrorCode::CoordinatorLoadInProgress);
    let (first, count) = (ProducerId(9), 1);
    shell.handle_input(millrace_transactions::Input::ProducerIds { first, count });
    assert_eq!(
        init_producer(&mut shell, ID, Producer::NONE),
        producer(9, 0)
    );
}
