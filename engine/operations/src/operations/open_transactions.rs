//! Lists the open transactions that this broker coordinates.

use std::rc::Rc;

use millrace_macros::boxed;
use millrace_model::sort;
use millrace_replication::Rejection;
use millrace_shard::join;
use millrace_shard::shard::Shard;
use millrace_transactions::{ListFilter, Request, Response};
use serde::{Deserialize, Serialize};

use super::{Caller, as_text, transactions};

/// Maximum transactions that a broker reports. The oldest are kept.
const MAX_DESCRIBED: usize = 500;

/// Maximum topics named for a transaction.
const MAX_TOPICS: usize = 5;

/// Maximum concurrent requests to coordinators.
const MAX_CONCURRENCY: usize = 32;

const OPEN_STATES: [&str; 4] = [
    "Ongoing",
    "PrepareCommit",
    "PrepareAbort",
    "PrepareEpochFence",
];

/// Some open transactions, and the number of all.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct OpenTransactions {
    pub total: usize,
    pub transactions: Vec<OpenTransaction>,
}

impl OpenTransactions {
    fn add(&mut self, transactions: Vec<OpenTransaction>) {
        self.total += transactions.len();
        self.transactions.extend(transactions);
        sort::by_key(&mut self.transactions, |it| it.started_ms);
        self.transactions.truncate(MAX_DESCRIBED);
    }
}

/// An open transaction. `docs/api.md` describes the fields.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct OpenTransaction {
    pub transactional_id: String,
    #[serde(with = "as_text")]
    pub producer_id: i64,
    pub started_ms: i64,
    state: String,
    timeout_ms: u32,
    coordinator: u32,
    partition_count: usize,
    topics: Vec<String>,
}

/// Lists the open transactions of `producers`, or of all producers if it is empty. Omits those that
/// the caller may not describe.
///
/// # Errors
/// A coordinator cannot be loaded.
#[boxed]
pub async fn list(
    shard: &Rc<Shard>,
    caller: &Caller<'_>,
    producers: &[i64],
) -> Result<OpenTransactions, Rejection> {
    let filter = ListFilter::new(&OPEN_STATES.map(str::to_owned), producers, -1, None);
    let (filter, _) = filter.expect("only a pattern can be invalid");
    let listed = transactions::list(shard, caller, &filter).await?;
    let (mut listed, mut open) = (listed.into_iter(), OpenTransactions::default());
    let mut pace = shard.pace();
    // Only the description has the start time.
    while !listed.as_slice().is_empty() {
        let chunk = listed.by_ref().take(MAX_DESCRIBED);
        let descriptions = chunk.map(|it| describe(shard, caller, it.transactional_id));
        let described = join::all(descriptions, MAX_CONCURRENCY).await;
        pace.steps(described.len()).await;
        open.add(described.into_iter().flatten().collect());
    }
    Ok(open)
}

/// Returns `None` if the transaction has ended, or moved to another broker, since it was listed.
async fn describe(
    shard: &Rc<Shard>,
    caller: &Caller<'_>,
    transactional_id: String,
) -> Option<OpenTransaction> {
    let request = Request::Describe { transactional_id };
    let Response::Described(described) = transactions::call_local(shard, caller, request).await
    else {
        return None;
    };
    let topics = || described.partitions.topics();
    OPEN_STATES
        .contains(&described.state.name())
        .then(|| OpenTransaction {
            transactional_id: described.transactional_id.clone(),
            producer_id: described.producer.id.0,
            started_ms: described.started.0,
            state: described.state.name().to_owned(),
            timeout_ms: described.timeout_ms,
            coordinator: shard.broker().0,
            partition_count: topics().map(|(_, partitions)| partitions.len()).sum(),
            topics: topics()
                .take(MAX_TOPICS)
                .map(|(name, _)| name.to_owned())
                .collect(),
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_is_kept_when_it_is_listed_last() {
        let started = |started_ms| OpenTransaction {
            started_ms,
            ..OpenTransaction::default()
        };
        let mut open = OpenTransactions::default();
        open.add((2..).take(MAX_DESCRIBED).map(started).collect());
        open.add(vec![started(1)]);
        assert_eq!(open.total, MAX_DESCRIBED + 1);
        assert_eq!(open.transactions.len(), MAX_DESCRIBED);
        assert_eq!(open.transactions[0].started_ms, 1);
    }
}
