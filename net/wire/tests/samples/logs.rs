//! Messages that compare, copy and verify logs.

use millrace_model::{GapCause, LeaderEpoch, Offset};
use millrace_wire::{
    LogDescription, LogRequest, LogResponse, LogState, Request, Response, ScrubProgress,
};

pub(super) fn requests() -> [(&'static str, Request); 4] {
    let log = super::log();
    let read = LogRequest::Read {
        log,
        from: Offset(1),
        to: Offset(2),
        anchor: Some((Offset(3), LeaderEpoch(4))),
        skip: 5,
    };
    let samples = [
        (
            "logs.describe",
            LogRequest::Describe(vec![(log, Some(LeaderEpoch(1)))]),
        ),
        ("logs.read", read),
        ("logs.scrub", LogRequest::Scrub { start: true }),
        (
            "logs.find",
            LogRequest::Find {
                log,
                from: Offset(1),
                to: Offset(2),
                anchor: Some((Offset(3), LeaderEpoch(4))),
            },
        ),
    ];
    samples.map(|(name, request)| (name, Request::Logs(Box::new(request))))
}

pub(super) fn responses() -> [(&'static str, Response); 4] {
    let open = LogState::Open(LogDescription {
        start: Offset(1),
        end: Offset(2),
        last_epoch: Some(LeaderEpoch(3)),
        shared: Some((LeaderEpoch(4), Offset(5))),
        compacted_end: Offset(6),
        is_faulty: true,
    });
    let progress = ScrubProgress {
        is_running: true,
        logs: 2,
        finished: 3,
        bytes: 4,
        repaired: 5,
        damaged: 6,
    };
    let samples = [
        (
            "logs.described",
            LogResponse::Described(vec![LogState::Opening, LogState::Offline, open]),
        ),
        (
            "logs.frames",
            LogResponse::Frames {
                len: 3,
                bytes: vec![1, 2],
            },
        ),
        ("logs.scrub", LogResponse::Scrub(progress)),
        (
            "logs.gap",
            LogResponse::Gap(GapCause::Unreadable.until(Offset(1))),
        ),
    ];
    samples.map(|(name, response)| (name, Response::Logs(Box::new(response))))
}
