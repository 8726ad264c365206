//! Sample messages for queues and delays.

use bytes::Bytes;
use millrace_model::{Offset, Timestamp};
use millrace_wire::*;

use super::log;

const RANGE: OffsetRange = OffsetRange {
    start: Offset(3),
    end: Offset(9),
};

pub(super) fn encoded() -> impl Iterator<Item = (String, Bytes)> {
    let open = QueueOpen {
        group: "g".into(),
        member: "m".into(),
    };
    let requests = requests()
        .into_iter()
        .map(|it| Request::Queue(Box::new(it)));
    let responses = responses()
        .into_iter()
        .map(|it| Response::Queue(Box::new(it)));
    numbered("open", StreamKind::Queue, [open])
        .chain(numbered("command", StreamKind::Queue, commands()))
        .chain(numbered("event", StreamKind::Queue, events()))
        .chain(numbered("request", StreamKind::Control, requests))
        .chain(numbered("response", StreamKind::Control, responses))
}

fn numbered(
    name: &str,
    kind: StreamKind,
    messages: impl IntoIterator<Item = impl Message>,
) -> impl Iterator<Item = (String, Bytes)> {
    let messages = messages.into_iter().enumerate();
    messages.map(move |(at, it)| (format!("queue.{name}.{at}"), encode(kind, &it).unwrap()))
}

fn commands() -> Vec<QueueCommand> {
    use AcknowledgeType::*;
    let ranges = [Gap, Accept, Release, Reject, Renew].map(|kind| (RANGE, kind));
    vec![
        QueueCommand::Fetch {
            partitions: Some(vec![log()]),
            max_records: 10,
        },
        QueueCommand::StopWaiting,
        QueueCommand::Acknowledge(vec![(log(), ranges.into())]),
    ]
}

fn events() -> Vec<QueueEvent> {
    let records = AcquiredRecords {
        log: log(),
        code: 0,
        ranges: vec![(RANGE, 2)],
        batches_len: 100,
    };
    vec![
        QueueEvent::Opened,
        QueueEvent::Waiting,
        QueueEvent::Fetched {
            lock_ms: 30_000,
            partitions: vec![records],
        },
        QueueEvent::Acknowledged(vec![
            None,
            Some(WireError {
                code: 121,
                message: "late".into(),
            }),
        ]),
    ]
}

fn requests() -> Vec<QueueRequest> {
    let (g, t) = (|| "g".to_owned(), || "t".to_owned());
    vec![
        QueueRequest::Heartbeat {
            group: g(),
            member: "m".into(),
            epoch: 2,
            topics: vec![t()],
        },
        QueueRequest::Describe { group: g() },
        QueueRequest::Configs { group: g() },
        QueueRequest::Alter {
            group: g(),
            configs: vec![("k".into(), Some("v".into()))],
        },
        QueueRequest::Reset {
            group: g(),
            topic: t(),
            partitions: vec![(1, OffsetSpec::Latest)],
        },
        QueueRequest::DeadLetters {
            group: g(),
            from: Some((1, Offset(2))),
        },
        QueueRequest::Redrive {
            group: g(),
            skip_unusable: true,
            until: Some(vec![7]),
        },
        QueueRequest::MaxDelay { topic: t() },
        QueueRequest::Delayed { topic: t() },
    ]
}

fn responses() -> Vec<QueueResponse> {
    let counts = QueueCounts {
        waiting: 1,
        in_flight: 2,
        retried: 3,
        dead: 4,
        pending_dead_letters: 5,
        expired: 6,
    };
    let letter = DeadLetter {
        partition: 1,
        offset: Offset(2),
        timestamp: Timestamp(3),
        source_topic: "t".into(),
        source_partition: 4,
        source_offset: Offset(5),
        delivery_count: 6,
        reason: "r".into(),
        preview: Some("p".into()),
    };
    vec![
        QueueResponse::Done,
        QueueResponse::Heartbeat(GroupAssignment {
            epoch: 1,
            heartbeat_interval_ms: 2,
            partitions: None,
        }),
        QueueResponse::Partitions(vec![QueuePartition {
            topic: "t".into(),
            partition: 1,
            offsets: Ok(RANGE),
            counts,
        }]),
        QueueResponse::Configs(Vec::new()),
        QueueResponse::DeadLetters(DeadLetterPage {
            topic: "d".into(),
            letters: vec![letter],
            next: Some((1, Offset(3))),
        }),
        QueueResponse::Redriven(Redriven {
            sent: 1,
            skipped: 2,
            until: Some(vec![3]),
        }),
        QueueResponse::MaxDelayMs(1),
        QueueResponse::Delayed(DelayedRecords {
            records: 1,
            bytes: 2,
            late_ms: 3,
            next_due: Some(Timestamp(4)),
            missing_partitions: 5,
        }),
    ]
}
