//! Paged topic search by substring. It uses only this shard's metadata image and opens no logs.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;

use millrace_macros::boxed;
use millrace_model::TopicId;
use millrace_replication::cluster::{Cluster, ClusterTopic, Operation};
use millrace_runtime::collections::HashMap;
use millrace_security::rules::Resource;
use millrace_shard::shard::Shard;
use millrace_shard::shard::pace::{Pace, offload};

use super::Caller;

/// The number of suggestions returned if nothing matches.
const MAX_SUGGESTIONS: usize = 3;

/// Maximum edit distance of a suggestion.
const MAX_EDIT_DISTANCE: usize = 3;

/// Longer search terms get no suggestions.
const MAX_TERM_LEN: usize = 64;

/// The parameters of a topic search.
pub struct TopicFilter<'a> {
    /// A substring of the name, case-insensitive.
    pub term: &'a str,
    /// The last topic of the previous page.
    pub after: Option<&'a str>,
    pub limit: usize,
    /// Sorts by descending weight instead of by name.
    pub weights: Option<&'a HashMap<TopicId, u64>>,
}

/// A page of topics.
pub struct Page {
    /// The total number of matches.
    pub total: usize,
    pub topics: Vec<ClusterTopic>,
    /// Whether more follow.
    pub has_more: bool,
    /// Similar names, if nothing matches.
    pub suggestions: Vec<Arc<str>>,
}

/// Lists matching topics that the caller may describe.
#[boxed]
pub async fn list(shard: &Shard, caller: &Caller<'_>, requested: TopicFilter<'_>) -> Page {
    // Cloning is cheap: the copy shares its data with the original.
    let cluster: Cluster = shard.metadata().cluster().clone();
    let term = requested.term.to_ascii_lowercase();
    let (mut matching, mut pace) = (Vec::new(), shard.pace());
    for topic in cluster.topics() {
        let matches = term.is_empty() || topic.name.to_ascii_lowercase().contains(&term);
        if matches && caller.can(Operation::Describe, Resource::topic(&topic.name)) {
            matching.push(topic);
        }
        pace.step().await;
    }
    let total = matching.len();
    if let Some(weights) = requested.weights {
        let weight = |topic: &ClusterTopic| weights.get(&topic.id).copied().unwrap_or(0);
        // Topics of equal weight stay in name order.
        let key = |(index, topic): (usize, &&ClusterTopic)| (Reverse(weight(topic)), index);
        let mut order = pace.map(matching.iter().enumerate(), key).await;
        let order = offload(total, move || {
            order.sort_unstable();
            order
        });
        matching = pace.map(order.await, |(_, index)| matching[index]).await;
    }
    let from = match (requested.after, requested.weights) {
        (None, _) => 0,
        (Some(after), None) => matching.partition_point(|topic| &*topic.name <= after),
        // If that topic no longer exists, restart from the beginning.
        (Some(after), Some(_)) => {
            let index = matching.iter().position(|topic| &*topic.name == after);
            index.map_or(0, |index| index + 1)
        }
    };
    let page = matching.iter().skip(from).take(requested.limit);
    let topics: Vec<ClusterTopic> = page.map(|topic| (*topic).clone()).collect();
    let suggestions = match total {
        0 if !term.is_empty() && term.len() <= MAX_TERM_LEN => {
            suggest(caller, &cluster, &term, &mut pace).await
        }
        _ => Vec::new(),
    };
    Page {
        total,
        has_more: from + topics.len() < total,
        topics,
        suggestions,
    }
}

async fn suggest(
    caller: &Caller<'_>,
    cluster: &Cluster,
    term: &str,
    pace: &mut Pace<'_>,
) -> Vec<Arc<str>> {
    let mut candidates = BTreeSet::new();
    for topic in cluster.topics() {
        let distance = prefix_distance(term, &topic.name.to_ascii_lowercase());
        if distance <= MAX_EDIT_DISTANCE.min(term.len() / 2)
            && caller.can(Operation::Describe, Resource::topic(&topic.name))
        {
            candidates.insert((distance, Arc::clone(&topic.name)));
            if candidates.len() > MAX_SUGGESTIONS {
                candidates.pop_last();
            }
        }
        pace.step().await;
    }
    candidates.into_iter().map(|(_, name)| name).collect()
}

/// Returns the smallest Levenshtein distance between `term` and any prefix of `name`.
fn prefix_distance(term: &str, name: &str) -> usize {
    let (term, name) = (term.as_bytes(), name.as_bytes());
    let name = &name[..name.len().min(term.len() + MAX_EDIT_DISTANCE)];
    let mut row: Vec<usize> = (0..=name.len()).collect();
    for (at, letter) in term.iter().enumerate() {
        let mut diagonal = row[0];
        row[0] = at + 1;
        for (index, other) in name.iter().enumerate() {
            let substitution = diagonal + usize::from(letter != other);
            diagonal = row[index + 1];
            row[index + 1] = substitution.min(diagonal + 1).min(row[index] + 1);
        }
    }
    row.into_iter().min().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn typos_have_a_small_edit_distance() {
        for (term, name, expected) in [
            ("ordr", "orders", 1),
            ("orders", "orders", 0),
            ("oders", "orders-of-today", 1),
            ("payments", "x", 8),
            ("", "x", 0),
        ] {
            assert_eq!(prefix_distance(term, name), expected, "{term} {name}");
        }
    }
}
