//! Authorizes requests and runs restores as jobs, which outlive the request that started them.

use std::cell::OnceCell;
use std::rc::Rc;
use std::time::Duration;

use futures_lite::future::or;
use millrace_console::restore::{RestoreReport, RestoreRequest, RestoreState, RestoreTarget};
use millrace_macros::boxed;
use millrace_model::{ErrorCode, ShardId};
use millrace_replication::Rejection;
use millrace_replication::cluster::Operation;
use millrace_runtime::sleep;
use millrace_security::rules::Resource;
use millrace_services::ShardServices;
use millrace_shard::clock;
use millrace_shard::notice::Notify;
use millrace_shard::shard::Shard;
use serde::Serialize;

use super::{Backups, RESTORE_TIMEOUT, cluster, descriptors, invalid, retry, topic};
use crate::operations::{Caller, Intent};

/// How long a request waits for its job. Clients time out later than this.
const MAX_JOB_WAIT: Duration = Duration::from_secs(2);

/// Maximum partitions and warnings per response, which fit in a native message.
const PAGE_LEN: usize = 5_000;
const MAX_WARNINGS: usize = 1_000;

/// A running restore, or the broker's last one.
pub(super) struct Job {
    id: u64,
    target: RestoreTarget,
    intent: Intent,
    result: OnceCell<Result<RestoreReport, Rejection>>,
    finished: Notify,
}

/// The response to a [`RestoreRequest`].
#[derive(Serialize)]
#[serde(untagged)]
enum RestoreResponse {
    Topics(millrace_console::restore::StoredTopics),
    Report(RestoreReport),
}

/// Requires ALTER on the cluster, because a store holds the records of every topic.
pub fn authorize(caller: &Caller<'_>) -> Result<(), Rejection> {
    caller.authorize(Operation::Alter, Resource::CLUSTER)
}

/// Like [`handle_request`], with the request and the response in JSON.
#[boxed]
pub async fn respond_json(
    shard: &Rc<Shard>,
    caller: &Caller<'_>,
    request: &str,
) -> Result<String, Rejection> {
    authorize(caller)?;
    let request = serde_json::from_str(request)
        .map_err(|error| invalid(format!("invalid request: {error}")))?;
    Ok(
        serde_json::to_string(&handle_request(shard, caller, request).await?)
            .expect("all map keys are strings"),
    )
}

/// Handles a request.
///
/// # Errors
/// The caller is not authorized, the store cannot be used, or the restore has failed.
pub async fn handle_request(
    shard: &Rc<Shard>,
    caller: &Caller<'_>,
    request: RestoreRequest,
) -> Result<impl Serialize + use<>, Rejection> {
    authorize(caller)?;
    shard.check_joined()?;
    let (job, from) = match request {
        RestoreRequest::Topics { source, after } => {
            let topics = descriptors::list(shard, source.as_deref(), after.as_deref());
            return Box::pin(topics).await.map(RestoreResponse::Topics);
        }
        RestoreRequest::Report { job, from } => (job, from),
        RestoreRequest::Start { target, preview } => {
            let copy = target.clone();
            let start = async move |shard: Rc<Shard>| {
                start(&shard, copy, Intent::from_validate_only(preview))
            };
            let job = shard.on(ShardId(0), start).await??;
            if !preview {
                audit(shard, caller, &target);
            }
            (job, 0)
        }
    };
    let page = async move |shard: Rc<Shard>| page(&shard, job, from).await;
    shard
        .on(ShardId(0), page)
        .await?
        .map(RestoreResponse::Report)
}

fn audit(shard: &Shard, caller: &Caller<'_>, target: &RestoreTarget) {
    let RestoreTarget::Topic(target) = target else {
        return caller.audit_change(
            "cluster restore started",
            Operation::Alter,
            "cluster",
            shard.cluster_id(),
        );
    };
    let (stored, name) = (
        &target.topic,
        target.new_name.as_ref().unwrap_or(&target.topic),
    );
    let (message, subject) = match &target.source {
        Some(source) => (
            "read-only topic requested",
            format!("{name}: {stored} in {source}"),
        ),
        None => ("topic restore started", format!("{name}: {stored}")),
    };
    caller.audit_change(message, Operation::Create, "topic", subject);
}

/// Starts a job, or joins an equal one that is running. Returns its ID.
#[inline(never)]
fn start(shard: &Rc<Shard>, target: RestoreTarget, intent: Intent) -> Result<u64, Rejection> {
    match &target {
        RestoreTarget::Cluster(_) => drop(shard.tiering().require_bucket()?),
        RestoreTarget::Topic(target) => topic::check(shard, target)?,
    }
    let mut last = shard.service::<Backups>().job.borrow_mut();
    if let Some(job) = last.as_ref().filter(|it| it.result.get().is_none()) {
        return match job.target == target && job.intent == intent {
            true => Ok(job.id),
            false => Err(invalid(
                "another restore is running on this broker; try again when it has finished",
            )),
        };
    }
    let id = last.as_ref().map_or_else(clock::system_ms, |it| it.id + 1);
    let job = Rc::new(Job {
        id,
        target,
        intent,
        result: OnceCell::new(),
        finished: Notify::default(),
    });
    *last = Some(Rc::clone(&job));
    drop(last);
    shard.spawn(run(Rc::clone(shard), job));
    Ok(id)
}

async fn run(shard: Rc<Shard>, job: Rc<Job>) {
    let result = match &job.target {
        RestoreTarget::Cluster(target) => {
            retry(RESTORE_TIMEOUT, || {
                Box::pin(cluster::restore(&shard, target, job.intent))
            })
            .await
        }
        RestoreTarget::Topic(target) => {
            retry(RESTORE_TIMEOUT, || {
                Box::pin(topic::restore(&shard, target, job.intent))
            })
            .await
        }
    };
    match (job.result.get_or_init(|| result), job.intent) {
        (_, Intent::ValidateOnly) => {}
        (Ok(report), _) => millrace_log::info!(
            partitions = report.partitions.len(),
            "a restore has finished"
        ),
        (Err(rejection), _) => millrace_log::warn!(refusal = %rejection, "a restore has failed"),
    }
    job.finished.notify();
}

/// Waits briefly for a job, and returns a page of its report.
async fn page(shard: &Shard, id: u64, from: usize) -> Result<RestoreReport, Rejection> {
    let job = shard.service::<Backups>().job.borrow().clone();
    let Some(job) = job.filter(|it| it.id == id) else {
        let message = "this broker does not know the restore; start it again";
        return Err(Rejection::new(ErrorCode::ResourceNotFound, message));
    };
    if job.result.get().is_none() {
        or(job.finished.notified(), sleep(MAX_JOB_WAIT)).await;
    }
    let Some(result) = job.result.get() else {
        return Ok(RestoreReport {
            job: id,
            ..RestoreReport::default()
        });
    };
    let report = result.as_ref().map_err(Clone::clone)?;
    let omitted = report
        .warnings
        .len()
        .checked_sub(MAX_WARNINGS)
        .filter(|it| *it > 0);
    let warnings = report.warnings.iter().take(MAX_WARNINGS).cloned();
    Ok(RestoreReport {
        job: id,
        state: match job.intent {
            Intent::Apply => RestoreState::Done,
            Intent::ValidateOnly => RestoreState::Preview,
        },
        cluster: report.cluster.clone(),
        partitions: report
            .partitions
            .iter()
            .skip(from)
            .take(PAGE_LEN)
            .cloned()
            .collect(),
        next: from
            .checked_add(PAGE_LEN)
            .filter(|next| *next < report.partitions.len()),
        warnings: warnings
            .chain(omitted.map(|count| format!("{count} more warnings are omitted")))
            .collect(),
    })
}
