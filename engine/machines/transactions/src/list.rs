//! The filters of ListTransactions. `find-hanging` uses the filter by producer id.

use std::collections::BTreeSet;
use std::ops::Bound;

use millrace_model::{ErrorCode, ProducerId, Timestamp};
use millrace_patterns::{Alphabet, Pattern};

use crate::transaction::Transaction;
use crate::{ListedTransaction, TransactionState};

/// Maximum bytes of a transactional id pattern.
const MAX_PATTERN_LEN: usize = 1_024;

/// Kafka states that are valid in a filter but never match a transaction here.
const NEVER_LISTED: [&str; 2] = ["Dead", "PrepareEpochFence"];

/// A filter for listing transactions. The default matches all.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ListFilter {
    states: Option<Vec<TransactionState>>,
    producer_ids: BTreeSet<ProducerId>,
    open_for_ms: Option<i64>,
    pattern: Option<Pattern>,
    /// Limits the list to this many transactions after this id.
    page: Option<(String, usize)>,
}

impl ListFilter {
    /// Creates a filter from the fields of ListTransactions: state names, producer ids, the minimum
    /// open time in milliseconds (negative for any), and a regular expression that must match the
    /// whole id. Empty fields match everything. Also returns the unknown state names.
    ///
    /// # Errors
    /// [`ErrorCode::InvalidRegularExpression`] if the pattern is invalid or too large.
    pub fn new(
        states: &[String],
        producer_ids: &[i64],
        open_for_ms: i64,
        pattern: Option<&str>,
    ) -> Result<(Self, Vec<String>), ErrorCode> {
        let mut unknown = Vec::new();
        let mut known_states = Vec::new();
        for name in states {
            let state = TransactionState::ALL
                .into_iter()
                .find(|state| state.name() == name);
            known_states.extend(state);
            if state.is_none() && !NEVER_LISTED.contains(&name.as_str()) {
                unknown.push(name.clone());
            }
        }
        let pattern = pattern.filter(|pattern| !pattern.is_empty());
        let filter = Self {
            states: (!states.is_empty()).then_some(known_states),
            producer_ids: producer_ids.iter().copied().map(ProducerId).collect(),
            open_for_ms: (open_for_ms >= 0).then_some(open_for_ms),
            pattern: pattern.map(compile).transpose()?,
            page: None,
        };
        Ok((filter, unknown))
    }

    /// Lists the first `limit` transactions whose ids come after `after`.
    #[must_use]
    pub fn page(after: &str, limit: usize) -> Self {
        Self {
            page: Some((after.to_owned(), limit)),
            ..Self::default()
        }
    }

    pub(crate) fn range(&self) -> (Bound<&str>, Bound<&str>) {
        let after = self.page.as_ref().map(|(after, _)| after.as_str());
        (
            after.map_or(Bound::Unbounded, Bound::Excluded),
            Bound::Unbounded,
        )
    }

    pub(crate) fn limit(&self) -> usize {
        self.page.as_ref().map_or(usize::MAX, |(_, limit)| *limit)
    }

    pub(crate) fn list(
        &self,
        now: Timestamp,
        transactional_id: &str,
        transaction: &Transaction,
    ) -> Option<ListedTransaction> {
        let (state, producer_id) = (transaction.state(), transaction.producer().id);
        let states = self.states.as_ref();
        let passes = states.is_none_or(|states| states.contains(&state))
            && (self.producer_ids.is_empty() || self.producer_ids.contains(&producer_id))
            && self
                .open_for_ms
                .is_none_or(|min| transaction.open_ms(now).is_some_and(|open| open > min))
            && self
                .pattern
                .as_ref()
                .is_none_or(|pattern| pattern.matches(transactional_id));
        passes.then(|| ListedTransaction {
            transactional_id: transactional_id.to_owned(),
            producer_id,
            state,
        })
    }
}

fn compile(pattern: &str) -> Result<Pattern, ErrorCode> {
    if pattern.len() > MAX_PATTERN_LEN {
        return Err(ErrorCode::InvalidRegularExpression);
    }
    Pattern::new(pattern, Alphabet::Unicode).map_err(|_| ErrorCode::InvalidRegularExpression)
}
