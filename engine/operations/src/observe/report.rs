//! The steps that `/hist`, `/slow` and `/history` share: each collects a document on every broker,
//! merges the documents and renders the result.

use std::rc::Rc;

use millrace_latency::{Coverage, CoveredBroker};
use millrace_shard::shard::Shard;
use serde::de::DeserializeOwned;

use super::{Page, PageError, Query, TopicFilter};

/// A validated query for a page whose documents can be merged across brokers.
pub(crate) trait Report: Clone + Send + 'static {
    type Document: DeserializeOwned + Send + 'static;

    /// The valid query parameters.
    const KEYS: &'static [&'static str];

    /// Returns one report for each section of the page. There is at least one.
    fn parse(shard: &Shard, query: &Query<'_>) -> Result<Vec<Self>, PageError>;

    /// Collects this broker's document.
    async fn collect(&self, shard: &Rc<Shard>) -> Result<Self::Document, PageError>;

    /// Returns the path and query that request the same document from another broker.
    fn path(&self, query: &Query<'_>) -> String;

    /// Marks a document and its rows as those of one broker.
    fn label(&self, document: &mut Self::Document, broker: u32);

    fn merge(&self, merged: &mut Self::Document, other: Self::Document);

    /// Removes the rows of topics that the caller may not describe.
    async fn redact(_: &Shard, _: &mut Self::Document, _: TopicFilter<'_>) {}

    fn coverage(document: &mut Self::Document) -> &mut Coverage;

    /// Returns the approximate number of items in a document.
    fn items(document: &Self::Document) -> usize;

    /// Renders the documents of all sections.
    fn render(&self, documents: &[Self::Document]) -> Page;
}

/// Returns the coverage of one broker whose uptime is not needed.
pub(super) fn broker_coverage(broker: u32) -> Coverage {
    let broker = CoveredBroker {
        broker,
        ..CoveredBroker::default()
    };
    Coverage {
        covered: vec![broker],
        ..Coverage::default()
    }
}
