//! Bytes and records by topic.

use std::cell::{Cell, RefCell};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::rc::Rc;

use millrace_latency::history::Traffic;
use millrace_model::{TopicId, sort};

use super::exposition::{Kind, Page, escaped};
use super::{ShardSnapshot, Unit};

/// Maximum number of topics in a scrape. Their samples take about half a megabyte.
const MAX_TOPICS: usize = 2_000;

/// The totals of each topic that has had traffic on a shard. They outlive its partitions, so that
/// the sum over the shards does not decrease when a log is closed.
#[derive(Debug, Default)]
pub(crate) struct TopicTotals(RefCell<BTreeMap<TopicId, Rc<Cell<Traffic>>>>);

impl TopicTotals {
    /// Returns a topic's totals. A partition keeps them, so that counting needs no lookup.
    pub(crate) fn of(&self, topic: TopicId) -> Rc<Cell<Traffic>> {
        Rc::clone(self.0.borrow_mut().entry(topic).or_default())
    }

    pub(crate) fn all(&self) -> Vec<(TopicId, Traffic)> {
        let topics = self.0.borrow();
        topics
            .iter()
            .map(|(topic, it)| (*topic, it.get()))
            .collect()
    }

    pub(crate) fn remove(&self, topic: TopicId) {
        self.0.borrow_mut().remove(&topic);
    }
}

/// Writes the totals of the topics with the most bytes, summed over the shards.
pub(super) fn render(page: &mut Page, shards: &[ShardSnapshot]) {
    let mut sums = BTreeMap::<&str, Traffic>::new();
    for (topic, traffic) in shards.iter().flat_map(|shard| &shard.topics) {
        *sums.entry(topic).or_default() += *traffic;
    }
    let mut sums: Vec<_> = sums.into_iter().collect();
    sort::by_key(&mut sums, |(_, it)| {
        Reverse(it.in_bytes.saturating_add(it.out_bytes))
    });
    let mut by_topic = |name, unit, help, value: fn(&Traffic) -> u64| {
        let mut family = page.family(name, Kind::Counter, unit, help);
        for (topic, traffic) in sums.iter().take(MAX_TOPICS) {
            family.sample(format_args!("topic=\"{}\"", escaped(topic)), value(traffic));
        }
    };
    let help = "Bytes that producers sent, by topic.";
    by_topic("topic_produced", Unit::Bytes, help, |it| it.in_bytes);
    let help = "Records that were appended, by topic.";
    by_topic("topic_produced_records", Unit::Count, help, |it| {
        it.in_records
    });
    let help = "Bytes of frames handed to consumers, by topic.";
    by_topic("topic_consumed", Unit::Bytes, help, |it| it.out_bytes);
    let help = "Records handed to consumers, by topic.";
    by_topic("topic_consumed_records", Unit::Count, help, |it| {
        it.out_records
    });
    let help = "Topics whose traffic is not shown because there are too many.";
    page.family("topics_omitted", Kind::Gauge, Unit::Count, help)
        .value(sums.len().saturating_sub(MAX_TOPICS));
}
