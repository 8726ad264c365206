//! Runs per-partition queries on the shards that own the partitions.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use futures_lite::FutureExt as _;
use millrace_model::{LogId, ShardId};
use millrace_replication::Refusal;
use millrace_shard::join::{self, Together};
use millrace_shard::shard::Shard;

/// Maximum concurrent queries of one request on a shard.
const REMOTE_AT_A_TIME: usize = 64;

/// The queries for one shard, with their indexes in the full list.
type Questions<Q> = (Vec<usize>, Vec<(LogId, Q)>);

/// Runs `answer` on the shard that owns a partition, which may be this one.
pub(crate) async fn call_owner<T, F>(
    shard: &Rc<Shard>,
    log: LogId,
    answer: impl FnOnce(Rc<Shard>) -> F + Send + 'static,
) -> Result<T, Refusal>
where
    T: Send + 'static,
    F: Future<Output = Result<T, Refusal>> + 'static,
{
    shard.on(shard.owner(log), answer).await?
}

/// Sends each owner all its queries in one message, and returns the results in query order. An
/// owner runs its queries sequentially, except those that may wait for an object store.
pub async fn call_owners<Q, A, F>(
    shard: &Rc<Shard>,
    questions: Vec<(LogId, Q)>,
    answer: impl Fn(Rc<Shard>, LogId, Q) -> F + Copy + Send + 'static,
) -> Vec<Result<A, Refusal>>
where
    Q: Send + 'static,
    A: Send + 'static,
    F: Future<Output = Result<A, Refusal>> + 'static,
{
    let answers = RefCell::new(Vec::new());
    answers.borrow_mut().resize_with(questions.len(), || None);
    let mut of_owner: BTreeMap<ShardId, Questions<Q>> = BTreeMap::new();
    let mut pace = shard.pace();
    for (at, (log, question)) in questions.into_iter().enumerate() {
        pace.step().await;
        let (places, questions) = of_owner.entry(shard.owner(log)).or_default();
        places.push(at);
        questions.push((log, question));
    }
    let all = of_owner.into_iter().map(|(owner, (places, questions))| {
        let answers = &answers;
        async move {
            let answered = shard.on(owner, move |owner| async move {
                if owner.has_stores()
                    && questions.iter().any(|(log, _)| may_be_remote(&owner, *log))
                {
                    return answer_concurrently(&owner, questions, answer)
                        .boxed_local()
                        .await;
                }
                let mut answers = Vec::with_capacity(questions.len());
                let mut pace = owner.pace();
                for (log, question) in questions {
                    pace.step().await;
                    answers.push(answer(Rc::clone(&owner), log, question).await);
                }
                answers
            });
            let mut answered = match answered.await {
                Ok(answered) => answered.into_iter(),
                Err(refusal) => {
                    let refused = places.iter().map(|_| Err(refusal.clone()));
                    refused.collect::<Vec<_>>().into_iter()
                }
            };
            for at in places {
                answers.borrow_mut()[at] = answered.next();
            }
        }
    });
    Together::new(all).await;
    let answered = answers.into_inner().into_iter();
    answered
        .map(|answer| answer.expect("each owner returns one result per query"))
        .collect()
}

fn may_be_remote(shard: &Shard, log: LogId) -> bool {
    shard
        .topic_settings(log)
        .is_ok_and(|it| it.tiers() || it.remote_storage_source.is_some())
}

/// Queries about the same partition keep their order.
async fn answer_concurrently<Q, A, F: Future<Output = A>>(
    shard: &Rc<Shard>,
    questions: Vec<(LogId, Q)>,
    answer: impl Fn(Rc<Shard>, LogId, Q) -> F,
) -> Vec<A> {
    let (mut answers, mut pace) = (Vec::with_capacity(questions.len()), shard.pace());
    let mut questions = questions.into_iter().peekable();
    while questions.peek().is_some() {
        let mut logs = BTreeSet::new();
        let distinct = std::iter::from_fn(|| questions.next_if(|(log, _)| logs.insert(*log)));
        let group: Vec<_> = distinct.take(REMOTE_AT_A_TIME).collect();
        pace.steps(group.len()).await;
        let group = group
            .into_iter()
            .map(|(log, question)| answer(Rc::clone(shard), log, question));
        answers.extend(join::all(group, REMOTE_AT_A_TIME).await);
    }
    answers
}

/// Like [`call_owners`], but passes through queries that have already failed.
pub(crate) async fn call_owners_unless<Q, A, F>(
    shard: &Rc<Shard>,
    questions: Vec<Result<(LogId, Q), Refusal>>,
    answer: impl Fn(Rc<Shard>, LogId, Q) -> F + Copy + Send + 'static,
) -> Vec<Result<A, Refusal>>
where
    Q: Send + 'static,
    A: Send + 'static,
    F: Future<Output = Result<A, Refusal>> + 'static,
{
    let mut open = Vec::new();
    let mut refused = Vec::with_capacity(questions.len());
    for question in questions {
        match question {
            Ok(question) => {
                open.push(question);
                refused.push(None);
            }
            Err(refusal) => refused.push(Some(refusal)),
        }
    }
    let mut answers = call_owners(shard, open, answer).await.into_iter();
    let answered = refused.into_iter().map(|refusal| match refusal {
        Some(refusal) => Err(refusal),
        None => answers.next().expect("there is one result per query"),
    });
    answered.collect()
}
