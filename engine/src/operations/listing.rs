//! Topics by a part of their names, in pages. All of it is told from this shard's image of the cluster, and no log is opened.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;

use millrace_model::TopicId;
use millrace_replication::cluster::{Cluster, ClusterTopic, Operation};
use millrace_runtime::collections::HashMap;
use millrace_security::rules::Resource;

use super::Caller;
use crate::shard::Shard;
use crate::shard::pace::{Pace, beside};

/// Names that are told where none matches.
const NEAR: usize = 3;

/// Changes of a letter by which a name may differ to be near.
const MOST_CHANGES: usize = 3;

/// Longer words are no slip of the pen.
const MAX_WORD: usize = 64;

/// Which topics are wanted.
pub(crate) struct TopicFilter<'a> {
    /// A part of their names, in capitals or not.
    pub(crate) word: &'a str,
    /// The last that the caller has.
    pub(crate) after: Option<&'a str>,
    pub(crate) limit: usize,
    /// What puts them into another order than that of their names: the largest first.
    pub(crate) weights: Option<&'a HashMap<TopicId, u64>>,
}

/// A page of topics.
pub(crate) struct Page {
    /// How many match.
    pub(crate) total: usize,
    pub(crate) topics: Vec<ClusterTopic>,
    /// Whether more follow.
    pub(crate) goes_on: bool,
    /// Where none matches: names that are nearly the word.
    pub(crate) near: Vec<Arc<str>>,
}

/// Finds topics that the caller may know of.
pub(crate) async fn list(shard: &Shard, caller: &Caller<'_>, wanted: TopicFilter<'_>) -> Page {
    // The parts of a copy are shared with the original.
    let cluster: Cluster = shard.metadata().cluster().clone();
    let word = wanted.word.to_ascii_lowercase();
    let (mut matching, mut pace) = (Vec::new(), shard.pace());
    for topic in cluster.topics() {
        let matches = word.is_empty() || topic.name.to_ascii_lowercase().contains(&word);
        if matches && caller.can(Operation::Describe, Resource::topic(&topic.name)) {
            matching.push(topic);
        }
        pace.step().await;
    }
    let total = matching.len();
    if let Some(weights) = wanted.weights {
        let weight = |topic: &ClusterTopic| weights.get(&topic.id).copied().unwrap_or(0);
        // Those of one weight stay in the order of their names.
        let key = |(place, topic): (usize, &&ClusterTopic)| (Reverse(weight(topic)), place);
        let mut order = pace.map(matching.iter().enumerate(), key).await;
        let order = beside(total, move || {
            order.sort_unstable();
            order
        });
        matching = pace.map(order.await, |(_, place)| matching[place]).await;
    }
    let from = match (wanted.after, wanted.weights) {
        (None, _) => 0,
        (Some(after), None) => matching.partition_point(|topic| &*topic.name <= after),
        // One that is gone leads back to the beginning.
        (Some(after), Some(_)) => {
            let place = matching.iter().position(|topic| &*topic.name == after);
            place.map_or(0, |place| place + 1)
        }
    };
    let page = matching.iter().skip(from).take(wanted.limit);
    let topics: Vec<ClusterTopic> = page.map(|topic| (*topic).clone()).collect();
    let near = match total {
        0 if !word.is_empty() && word.len() <= MAX_WORD => {
            near(caller, &cluster, &word, &mut pace).await
        }
        _ => Vec::new(),
    };
    Page {
        total,
        goes_on: from + topics.len() < total,
        topics,
        near,
    }
}

async fn near(
    caller: &Caller<'_>,
    cluster: &Cluster,
    word: &str,
    pace: &mut Pace<'_>,
) -> Vec<Arc<str>> {
    let mut near = BTreeSet::new();
    for topic in cluster.topics() {
        let changes = changes(word, &topic.name.to_ascii_lowercase());
        if changes <= MOST_CHANGES.min(word.len() / 2)
            && caller.can(Operation::Describe, Resource::topic(&topic.name))
        {
            near.insert((changes, Arc::clone(&topic.name)));
            if near.len() > NEAR {
                near.pop_last();
            }
        }
        pace.step().await;
    }
    near.into_iter().map(|(_, name)| name).collect()
}

/// Letters that have to be added, removed or exchanged to make a part at the front of `name` of `word` (Levenshtein's distance,
/// without what the name has behind that).
fn changes(word: &str, name: &str) -> usize {
    let (word, name) = (word.as_bytes(), name.as_bytes());
    let name = &name[..name.len().min(word.len() + MOST_CHANGES)];
    let mut row: Vec<usize> = (0..=name.len()).collect();
    for (at, letter) in word.iter().enumerate() {
        let mut diagonal = row[0];
        row[0] = at + 1;
        for (place, other) in name.iter().enumerate() {
            let exchanged = diagonal + usize::from(letter != other);
            diagonal = row[place + 1];
            row[place + 1] = exchanged.min(diagonal + 1).min(row[place] + 1);
        }
    }
    row.into_iter().min().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slip_of_the_pen_is_near() {
        for (word, name, expected) in [
            ("ordr", "orders", 1),
            ("orders", "orders", 0),
            ("oders", "orders-of-today", 1),
            ("payments", "x", 8),
            ("", "x", 0),
        ] {
            assert_eq!(changes(word, name), expected, "{word} {name}");
        }
    }
}
