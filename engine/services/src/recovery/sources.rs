//! Reads frames for one attempt at a repair, and decides which failed sources are worth waiting for.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::pin::Pin;
use std::rc::Rc;
use std::time::{Duration, Instant};

use millrace_model::{BrokerId, ErrorCode, GapCause, LogId, Offset, sort};
use millrace_replication::Rejection;
use millrace_runtime::{elapsed, now, sleep};
use millrace_shard::partition::{OtherReplica, OtherReplicas, RepairAction};
use millrace_storage::{CopyRequest, CopyResult, ReplicaSource, Replicas};

use super::outages::{Failure, Outages};

/// A failed attempt starts its segment over, so a replica that fails now and then could never supply
/// a large one. A read is therefore repeated for this long.
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);
const MIN_RETRIES: u32 = 2;
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The search for the end of a gap advances by this fraction of the distance covered so far.
const GAP_STEP_DIVISOR: u64 = 4;

/// The sources of one attempt.
pub(super) struct Sources {
    replicas: Rc<dyn OtherReplicas>,
    log: LogId,
    outages: Rc<Outages>,
    /// Reads evaluate timeouts at this time, so that none expires halfway through the attempt.
    started_at: Instant,
    /// The brokers that have served a read, and the retries that they needed.
    retries: RefCell<BTreeMap<BrokerId, u32>>,
    failures: RefCell<BTreeSet<(BrokerId, Failure)>>,
    /// The error of a bucket that may have the frames.
    pub(super) bucket_error: RefCell<Option<Rejection>>,
    /// Whether every other replica has responded that it has no intact copy of the same frame.
    pub(super) is_lost: Cell<bool>,
    /// Whether a read returned a gap after the failure of a source that a skip waits for.
    has_temporary_failure: Cell<bool>,
    is_skip: bool,
}

impl ReplicaSource for Sources {
    fn read(
        &self,
        request: CopyRequest,
        selection: Replicas,
    ) -> Pin<Box<dyn Future<Output = CopyResult> + '_>> {
        Box::pin(self.read_any(request, selection))
    }

    fn has_temporary_failure(&self) -> bool {
        self.has_temporary_failure.get()
    }
}

impl Sources {
    /// Creates the sources of a log that has no partition yet.
    pub(super) fn for_opening(replicas: Rc<dyn OtherReplicas>, log: LogId) -> Self {
        Self::new(replicas, log, Rc::default())
    }

    pub(super) fn new(replicas: Rc<dyn OtherReplicas>, log: LogId, outages: Rc<Outages>) -> Self {
        Self {
            replicas,
            log,
            outages,
            started_at: now(),
            retries: RefCell::default(),
            failures: RefCell::default(),
            bucket_error: RefCell::default(),
            is_lost: Cell::new(false),
            has_temporary_failure: Cell::new(false),
            is_skip: false,
        }
    }

    /// Enables the search for the end of a gap, which only a skip needs.
    pub(super) fn for_skip(mut self) -> Self {
        self.is_skip = true;
        self
    }

    async fn read_any(&self, request: CopyRequest, selection: Replicas) -> CopyResult {
        let (mut is_lost, mut gap_end) = (true, request.offsets.end);
        let mut replicas = self.replicas.of(self.log);
        sort::by_key(&mut replicas, |it| {
            (
                !it.is_complete,
                self.retries.borrow().get(&it.broker).copied().unwrap_or(0),
            )
        });
        let mut with_unknown_end = Vec::new();
        for replica in replicas {
            match self.read_from(replica.broker, &request).await {
                Some(Ok(frames)) if replica.is_complete || selection == Replicas::Any => {
                    return Ok(frames);
                }
                Some(Err(gap)) => {
                    match gap.end > request.offsets.start {
                        true => gap_end = gap_end.min(gap.end),
                        false => with_unknown_end.push(replica.broker),
                    }
                    is_lost &= matches!(gap.cause, GapCause::Missing | GapCause::Unreadable);
                }
                _ => is_lost = false,
            }
        }
        match self.replicas.read_bucket(self.log, request.clone()).await {
            Ok(Ok(frames)) => return Ok(frames),
            Ok(Err(gap)) => gap_end = gap_end.min(gap.end),
            Err(error) => *self.bucket_error.borrow_mut() = Some(error),
        }
        for broker in with_unknown_end {
            gap_end = self.find_gap_end(broker, &request, gap_end).await;
        }
        if self.defers_skip() {
            self.has_temporary_failure.set(true);
        }
        self.is_lost.set(is_lost);
        Err(GapCause::Missing.until(gap_end))
    }

    /// Finds the offset below `end` at which a replica has frames again, by an exponential search.
    async fn find_gap_end(
        &self,
        broker: BrokerId,
        request: &CopyRequest,
        mut end: Offset,
    ) -> Offset {
        let (mut missing, mut probe) = (request.offsets.start, request.clone());
        while missing.plus(1) < end {
            if !self.is_skip || self.defers_skip() {
                return missing.plus(1);
            }
            let step = (missing.0 - request.offsets.start.0) / GAP_STEP_DIVISOR + 1;
            probe.offsets.start = missing.plus(step.min((end.0 - missing.0) / 2));
            match self.read_from(broker, &probe).await {
                Some(Ok(_)) => end = probe.offsets.start,
                _ => missing = probe.offsets.start,
            }
        }
        end
    }

    fn defers_skip(&self) -> bool {
        self.awaits_bucket(RepairAction::Skip)
            || !self.awaited(RepairAction::Skip, self.started_at).is_empty()
    }

    /// Returns `None` if the replica does not respond, or is no longer read in this attempt.
    async fn read_from(&self, broker: BrokerId, request: &CopyRequest) -> Option<CopyResult> {
        // A disk that always fails for one range may still supply the others.
        let mut timed_out_disk = None;
        for failure in self.failures_of(broker) {
            match failure {
                Failure::Unreadable => {}
                Failure::Disk(_)
                    if self.outages.has_timed_out(broker, failure, self.started_at) =>
                {
                    timed_out_disk = Some(failure);
                }
                _ => return None,
            }
        }
        let (offset, first_sent_at, mut retries) = (request.offsets.start, now(), 0);
        while self.is_online(broker) {
            let response = self.replicas.read(broker, self.log, request.clone()).await;
            let failure = match &response {
                Err(rejection) if rejection.code == ErrorCode::InvalidRequest => return None,
                Err(_) => Failure::NoResponse(offset),
                Ok(Err(gap)) if gap.cause == GapCause::DiskError => {
                    timed_out_disk.unwrap_or(Failure::Disk(offset))
                }
                Ok(copy) => {
                    if copy
                        .as_ref()
                        .is_err_and(|it| it.cause == GapCause::Unreadable)
                    {
                        self.record_failure(broker, Failure::Unreadable);
                    }
                    self.outages.record_response(broker);
                    *self.retries.borrow_mut().entry(broker).or_default() += retries;
                    return response.ok();
                }
            };
            // A read that also failed in the previous attempt probably fails for good.
            let has_time =
                !self.outages.contains(broker, failure) && elapsed(first_sent_at) < RETRY_TIMEOUT;
            let may_retry =
                self.retries.borrow().contains_key(&broker) && (has_time || retries < MIN_RETRIES);
            if !may_retry {
                self.record_failure(broker, failure);
                return response.ok();
            }
            retries += 1;
            sleep(RETRY_DELAY).await;
        }
        self.record_failure(broker, Failure::Offline);
        None
    }

    fn is_online(&self, broker: BrokerId) -> bool {
        let replicas = self.replicas.of(self.log);
        replicas
            .iter()
            .any(|it| it.broker == broker && it.is_online)
    }

    fn record_failure(&self, broker: BrokerId, failure: Failure) {
        self.failures.borrow_mut().insert((broker, failure));
        self.outages.record_failure(broker, failure, now());
    }

    fn failures_of(&self, broker: BrokerId) -> Vec<Failure> {
        let failures = self.failures.borrow();
        failures
            .iter()
            .filter(|it| it.0 == broker)
            .map(|it| it.1)
            .collect()
    }

    /// Returns the failed replicas that are worth waiting for before `action` is applied.
    pub(super) fn awaited(&self, action: RepairAction, now: Instant) -> Vec<OtherReplica> {
        let mut awaited = self.replicas.of(self.log);
        awaited.retain(|it| {
            let is_awaited = match action {
                RepairAction::Skip => it.is_online || !self.replicas.accepts_loss(self.log),
                RepairAction::Copy | RepairAction::Withdraw => it.is_leader,
                RepairAction::LeaveIsr => true,
            };
            let may_end = |failure| {
                // Only a skip gives up the records of another replica's unreadable block.
                (failure != Failure::Unreadable || action == RepairAction::Skip)
                    && !self.outages.has_timed_out(it.broker, failure, now)
            };
            is_awaited && self.failures_of(it.broker).into_iter().any(may_end)
        });
        awaited
    }

    pub(super) fn awaits_bucket(&self, action: RepairAction) -> bool {
        action == RepairAction::Skip && self.bucket_error.borrow().is_some()
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;
    use std::ops::RangeInclusive;

    use futures_lite::future::BoxedLocal;
    use millrace_model::{LeaderEpoch, PartitionId, TopicId};
    use millrace_runtime::Kind;
    use millrace_shard::partition::{CopyResponse, RESTART_TIMEOUT, Restorer};
    use millrace_wire::LogDescription;

    use super::*;

    const BROKER: BrokerId = BrokerId(2);

    type Response = Result<CopyResult, Rejection>;

    /// One replica, whose response depends on the requested offset.
    struct Replica<F>(F);

    impl<F: Fn(u64) -> Response> OtherReplicas for Replica<F> {
        fn of(&self, _: LogId) -> Vec<OtherReplica> {
            vec![OtherReplica {
                broker: BROKER,
                is_leader: false,
                is_complete: false,
                is_online: true,
            }]
        }

        fn read(&self, _: BrokerId, _: LogId, request: CopyRequest) -> CopyResponse {
            Box::pin(ready(self.0(request.offsets.start.0)))
        }

        fn describe(&self, _: BrokerId, _: LogId) -> BoxedLocal<Option<LogDescription>> {
            Box::pin(ready(None))
        }

        fn read_bucket(&self, _: LogId, request: CopyRequest) -> CopyResponse {
            Box::pin(ready(Ok(Err(GapCause::Missing.until(request.offsets.end)))))
        }

        fn may_have_lost(&self, _: LogId, _: &RangeInclusive<LeaderEpoch>) -> bool {
            false
        }

        fn accepts_loss(&self, _: LogId) -> bool {
            false
        }

        fn restorer(self: Rc<Self>) -> Box<dyn Restorer> {
            unreachable!("these tests have no partition")
        }
    }

    /// Reads at 10, 15 and 20. Returns where each gap ends, and whether a skip must wait.
    fn attempt(
        timed_out: Option<Failure>,
        respond: impl Fn(u64) -> Response + 'static,
    ) -> (Vec<Option<u64>>, bool) {
        let attempt = async move {
            let (outages, mut gap_ends) = (Rc::<Outages>::default(), Vec::new());
            if let Some(failure) = timed_out {
                outages.record_failure(
                    BROKER,
                    failure,
                    now().checked_sub(RESTART_TIMEOUT).unwrap(),
                );
            }
            let log = LogId {
                topic: TopicId([1; 16]),
                partition: PartitionId(0),
            };
            let sources = Sources::new(Rc::new(Replica(respond)), log, outages).for_skip();
            for start in [10, 15, 20] {
                let request = CopyRequest {
                    offsets: Offset(start)..Offset(30),
                    anchor: None,
                };
                gap_ends.push(
                    sources
                        .read(request, Replicas::Any)
                        .await
                        .err()
                        .map(|it| it.end.0),
                );
            }
            (gap_ends, sources.has_temporary_failure())
        };
        millrace_runtime::run(Kind::Portable, attempt).unwrap()
    }

    fn fails_below_20(cause: GapCause) -> impl Fn(u64) -> Response {
        move |offset| {
            Ok((offset >= 20)
                .then(|| vec![1])
                .ok_or(cause.until(Offset(20))))
        }
    }

    fn no_response() -> Response {
        Err(Rejection::new(ErrorCode::BrokerNotAvailable, "no response"))
    }

    #[test]
    fn a_replica_that_has_timed_out_still_supplies_its_other_ranges() {
        let after = |offset| {
            attempt(
                Some(Failure::Disk(Offset(offset))),
                fails_below_20(GapCause::DiskError),
            )
        };
        assert_eq!(after(10), (vec![Some(20), Some(20), None], false));
        assert_eq!(after(5), (vec![Some(20), Some(30), Some(30)], true));
    }

    #[test]
    fn an_unreadable_block_defers_a_skip_until_it_times_out() {
        for timed_out in [None, Some(Failure::Unreadable)] {
            let outcome = attempt(timed_out, fails_below_20(GapCause::Unreadable));
            assert_eq!(
                outcome,
                (vec![Some(20), Some(20), None], timed_out.is_none())
            );
        }
    }

    #[test]
    fn the_end_of_an_earlier_releases_gap_is_found() {
        for cause in [GapCause::Missing, GapCause::Mismatch, GapCause::DiskError] {
            for end in [11, 12, 14, 16, 19, 30] {
                let outcome = attempt(Some(Failure::Disk(Offset(10))), move |offset| {
                    Ok((offset >= end)
                        .then(|| vec![1])
                        .ok_or(cause.until(Offset(offset))))
                });
                let gap_ends = [10, 15, 20].map(|start| (start < end).then_some(end));
                assert_eq!(outcome, (gap_ends.into(), false), "{cause:?}");
            }
        }
    }

    #[test]
    fn the_search_finds_frames_that_cover_a_quarter_of_the_preceding_gap() {
        for end in 11..30 {
            let intact = end..=end + (end - 10) / GAP_STEP_DIVISOR;
            let (gap_ends, _) = attempt(None, move |offset| match intact.contains(&offset) {
                true => Ok(Ok(vec![1])),
                false => Ok(Err(GapCause::Missing.until(Offset(offset)))),
            });
            assert_eq!(gap_ends[0], Some(end));
        }
    }

    #[test]
    fn a_failure_during_the_search_of_a_gap_defers_a_skip() {
        let (gap_ends, must_wait) = attempt(None, |offset| match offset {
            13 => Ok(Err(GapCause::DiskError.until(Offset(offset)))),
            _ => Ok(Err(GapCause::Missing.until(Offset(offset)))),
        });
        assert_eq!((gap_ends[0], must_wait), (Some(14), true));
    }

    #[test]
    fn the_timeout_of_a_disk_does_not_apply_to_a_lost_response() {
        let (_, must_wait) = attempt(Some(Failure::Disk(Offset(10))), |offset| match offset {
            10 => Ok(Err(GapCause::DiskError.until(Offset(15)))),
            _ => no_response(),
        });
        assert!(must_wait);
    }

    #[test]
    fn a_replica_that_fails_every_other_read_supplies_all_frames_in_one_attempt() {
        for failure in [
            no_response(),
            Ok(Err(GapCause::DiskError.until(Offset(30)))),
        ] {
            let fails = Cell::new(false);
            let outcome = attempt(Some(Failure::NoResponse(Offset(15))), move |_| match fails
                .replace(!fails.get())
            {
                true => failure.clone(),
                false => Ok(Ok(vec![1])),
            });
            assert_eq!(outcome, (vec![None; 3], false));
        }
    }
}
