//! Tests a log that rejects writes: new commits are not acknowledged, and earlier commits remain.

use millrace_kafka::{Response, SyncGroupRequest, SyncGroupRequestAssignment};
use millrace_model::{ErrorCode, SHORT_BATCH_LEN};

use super::rig::Rig;

/// Limits the size of the broker's files.
pub(crate) fn limit_files(pid: u32, bytes: u64) {
    let limit = libc::rlimit {
        rlim_cur: bytes,
        rlim_max: libc::RLIM_INFINITY,
    };
    let pid = libc::pid_t::try_from(pid).unwrap();
    // SAFETY: the new limit is a valid structure, and the old limit is not requested.
    let set = unsafe {
        libc::prlimit(
            pid,
            libc::RLIMIT_FSIZE,
            &raw const limit,
            std::ptr::null_mut(),
        )
    };
    assert_eq!(set, 0, "{}", std::io::Error::last_os_error());
}

#[test]
fn a_failed_write_keeps_the_previous_commit() {
    let mut rig = Rig::start_with(&[("offsets.topic.num.partitions", "1")]);
    let mut kafka = rig.kafka();
    kafka.auto_create_topic("t");
    kafka.commit("g", "t", &[(0, 1)]);
    limit_files(rig.pid(), 64 << 10);
    let metadata = "x".repeat(4_000);
    let mut last = 1;
    let failed = (2..200).find_map(|offset| {
        let code = kafka
            .try_commit("g", "t", &[(0, offset)], &metadata)
            .unwrap()[0];
        match code {
            ErrorCode::None => last = offset,
            code => return Some(code),
        }
        None
    });
    assert_eq!(failed, Some(ErrorCode::CoordinatorNotAvailable));
    // The coordinator is rebuilt from its log, which is still readable.
    assert_eq!(kafka.committed("g", "t", &[0]), [last]);
    assert!(rig.metric("millrace_group_write_failures_total") > 0);
    rig.kill();
    rig.restart();
    let mut kafka = rig.kafka();
    assert_eq!(kafka.committed("g", "t", &[0]), [last]);
    kafka.commit("g", "t", &[(0, 1_000)]);
    assert_eq!(kafka.committed("g", "t", &[0]), [1_000]);
}

#[test]
fn an_oversized_group_is_rejected_without_affecting_others() {
    let rig = Rig::start_with(&[
        ("offsets.topic.num.partitions", "1"),
        ("group.initial.rebalance.delay.ms", "0"),
    ]);
    let mut kafka = rig.kafka();
    kafka.auto_create_topic("t");
    kafka.commit("other", "t", &[(0, 1)]);
    let joined = kafka.join("g", "");
    let assignment = SyncGroupRequestAssignment {
        member_id: joined.member_id.clone(),
        assignment: vec![7; SHORT_BATCH_LEN].into(),
    };
    let request = SyncGroupRequest {
        group_id: "g".to_owned(),
        generation_id: joined.generation_id,
        member_id: joined.member_id.clone(),
        assignments: vec![assignment],
        ..SyncGroupRequest::default()
    };
    let Response::SyncGroup(rejected) = kafka.call(5, request) else {
        panic!("unexpected response");
    };
    let code = ErrorCode::from_i16(rejected.error_code);
    assert_eq!(code, ErrorCode::UnknownServerError);
    assert_eq!(rig.metric("millrace_group_write_failures_total"), 0);
    assert_eq!(kafka.committed("other", "t", &[0]), [1]);
    let joined = kafka.join("g", &joined.member_id);
    assert_eq!(kafka.sync("g", &joined).unwrap(), joined.member_id);
}
