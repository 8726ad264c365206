//! Which transactions a list has. The filters are those of ListTransactions, and `find-hanging` asks by producer ids.

use std::collections::BTreeSet;
use std::ops::Bound;

use millrace_model::{ErrorCode, ProducerId, Timestamp};
use regex::{Regex, RegexBuilder};

use crate::transaction::Transaction;
use crate::{ListedTransaction, TransactionState};

/// Bytes of a pattern of transactional ids.
const MAX_PATTERN_LEN: usize = 1_024;
/// Bytes that a pattern may become when it is compiled.
const MAX_PATTERN_PROGRAM: usize = 1 << 20;

/// States of Kafka that a transaction is never listed in, and that one may ask for.
const NEVER_LISTED: [&str; 2] = ["Dead", "PrepareEpochFence"];

/// What a transaction must be to be listed. The default lists all.
#[derive(Clone, Debug, Default)]
pub struct ListFilter {
    states: Option<Vec<TransactionState>>,
    producer_ids: BTreeSet<ProducerId>,
    open_for_ms: Option<i64>,
    pattern: Option<Regex>,
    /// Only the first so many ids after this one.
    page: Option<(String, usize)>,
}

impl ListFilter {
    /// The fields of ListTransactions: names of states, producer ids, milliseconds that a transaction has been open
    /// for at least (negative: any), and a regular expression that has to match the whole id. Empty ones let all
    /// pass. Gives also the names that are none of a state.
    ///
    /// # Errors
    /// [`ErrorCode::InvalidRegularExpression`]: the pattern is none, or too large.
    pub fn new(
        states: &[String],
        producer_ids: &[i64],
        open_for_ms: i64,
        pattern: Option<&str>,
    ) -> Result<(Self, Vec<String>), ErrorCode> {
        let mut unknown = Vec::new();
        let mut known = Vec::new();
        for name in states {
            let state = TransactionState::ALL
                .into_iter()
                .find(|state| state.name() == name);
            known.extend(state);
            if state.is_none() && !NEVER_LISTED.contains(&name.as_str()) {
                unknown.push(name.clone());
            }
        }
        let pattern = pattern.filter(|pattern| !pattern.is_empty());
        let filter = Self {
            states: (!states.is_empty()).then_some(known),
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
                .is_none_or(|least| transaction.open_ms(now).is_some_and(|open| open > least))
            && self
                .pattern
                .as_ref()
                .is_none_or(|pattern| pattern.is_match(transactional_id));
        passes.then(|| ListedTransaction {
            transactional_id: transactional_id.to_owned(),
            producer_id,
            state,
        })
    }
}

impl PartialEq for ListFilter {
    fn eq(&self, other: &Self) -> bool {
        let pattern = |filter: &Self| filter.pattern.as_ref().map(|it| it.as_str().to_owned());
        self.states == other.states
            && self.producer_ids == other.producer_ids
            && self.open_for_ms == other.open_for_ms
            && self.page == other.page
            && pattern(self) == pattern(other)
    }
}

fn compile(pattern: &str) -> Result<Regex, ErrorCode> {
    if pattern.len() > MAX_PATTERN_LEN {
        return Err(ErrorCode::InvalidRegularExpression);
    }
    // By itself first: brackets that only close what is put around it would change its meaning.
    let whole = build(pattern).and_then(|_| build(&format!("^(?:{pattern})$")));
    whole.map_err(|_| ErrorCode::InvalidRegularExpression)
}

fn build(pattern: &str) -> Result<Regex, regex::Error> {
    RegexBuilder::new(pattern)
        .size_limit(MAX_PATTERN_PROGRAM)
        .build()
}
