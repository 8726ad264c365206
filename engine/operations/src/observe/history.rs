//! `/history`: latency and traffic over the last hour.

use std::rc::Rc;

use millrace_latency::history::{HistoryDocument, STEPS};
use millrace_latency::{Coverage, Stage};
use millrace_model::TopicId;
use millrace_shard::clock::system_ms;
use millrace_shard::shard::Shard;

use super::report::{Report, broker_coverage};
use super::{Page, PageError, Query, hist, json};

/// The query for the history of one stage.
#[derive(Clone)]
pub(crate) struct HistoryReport {
    stage: Stage,
    topic: Option<TopicId>,
}

impl Report for HistoryReport {
    type Document = HistoryDocument;

    const KEYS: &'static [&'static str] = &["format", "stage", "topic", "brokers"];

    fn parse(shard: &Shard, query: &Query<'_>) -> Result<Vec<Self>, PageError> {
        query.one_of("format", &[("json", ())])?;
        Ok(vec![Self {
            stage: hist::stage(query)?.unwrap_or(Stage::Total),
            topic: hist::topic(shard, query)?,
        }])
    }

    async fn collect(&self, shard: &Rc<Shard>) -> Result<HistoryDocument, PageError> {
        let Self { stage, topic } = *self;
        let now_ms = system_ms();
        let collect_local = async move |shard: Rc<Shard>| {
            hist::watch(&shard, topic)?;
            Ok::<_, PageError>(shard.metrics().latencies().history(topic, stage, now_ms))
        };
        let (mut merged, mut pace) = (HistoryDocument::new(stage, now_ms), shard.pace());
        for part in shard.on_all(collect_local).await {
            merged.merge(&part??);
            pace.steps(STEPS).await;
        }
        Ok(merged)
    }

    fn path(&self, query: &Query<'_>) -> String {
        format!(
            "/history?format=json{}",
            query.format_subset(&["stage", "topic"])
        )
    }

    fn label(&self, document: &mut HistoryDocument, broker: u32) {
        document.brokers = broker_coverage(broker);
    }

    fn merge(&self, merged: &mut HistoryDocument, other: HistoryDocument) {
        merged.merge(&other);
    }

    fn coverage(document: &mut HistoryDocument) -> &mut Coverage {
        &mut document.brokers
    }

    fn items(document: &HistoryDocument) -> usize {
        document.steps.len() * document.bounds_ns.len()
    }

    fn render(&self, documents: &[HistoryDocument]) -> Page {
        json(&documents[0])
    }
}
