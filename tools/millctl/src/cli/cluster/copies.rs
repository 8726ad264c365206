//! Checks that all brokers have the same metadata. Leadership and offsets are not enough to show
//! this, because two clusters created separately with the same id can each look healthy.

use std::collections::BTreeSet;
use std::time::Duration;

use millrace_client::Client;
use millrace_wire::{CopyState, MetadataCopy};
use serde::Serialize;

/// Number of checks to allow lagging copies to catch up.
const MAX_CHECKS: usize = 6;

/// Delay between checks. A broker learns of a change within one quorum heartbeat.
const CHECK_DELAY: Duration = Duration::from_millis(200);

#[derive(Serialize)]
pub(super) struct CopySummary {
    broker: u32,
    answers: bool,
    founding: Option<String>,
    applied: Option<u64>,
    topics: Option<u32>,
}

/// Fetches the state of each broker's metadata. Returns an empty list if the broker's version does
/// not support this.
pub(super) async fn fetch_states(client: &Client) -> Vec<MetadataCopy> {
    let mut copies = Vec::new();
    for check in 0..MAX_CHECKS {
        if check > 0 {
            tokio::time::sleep(CHECK_DELAY).await;
        }
        copies = client.compare_metadata().await.unwrap_or_default();
        if lagging(&copies).is_empty() {
            break;
        }
    }
    copies
}

pub(super) fn summaries(copies: &[MetadataCopy]) -> Vec<CopySummary> {
    let summarize = |it: &MetadataCopy| {
        let state = it.state.as_ref();
        CopySummary {
            broker: it.broker.0,
            answers: state.is_some(),
            founding: state.and_then(|state| state.founding.clone()),
            applied: state.map(|state| state.applied),
            topics: state.map(|state| state.topics),
        }
    };
    copies.iter().map(summarize).collect()
}

/// Pairs this broker's copy with that of each other broker that responded.
fn pairs(copies: &[MetadataCopy]) -> impl Iterator<Item = ((u32, &CopyState), (u32, &CopyState))> {
    let mut known = copies
        .iter()
        .filter_map(|it| Some((it.broker.0, it.state.as_ref()?)));
    let local = known.next();
    known.filter_map(move |other| Some((local?, other)))
}

fn is_different_cluster(first: &CopyState, other: &CopyState) -> bool {
    matches!((&first.founding, &other.founding), (Some(first), Some(other)) if first != other)
}

/// Returns the brokers that lag behind another broker of the same cluster.
fn lagging(copies: &[MetadataCopy]) -> BTreeSet<u32> {
    let lagging_broker =
        |((local_id, local), (id, other)): ((u32, &CopyState), (u32, &CopyState))| {
            if is_different_cluster(local, other) || local.applied == other.applied {
                return None;
            }
            Some(if local.applied < other.applied {
                local_id
            } else {
                id
            })
        };
    pairs(copies).filter_map(lagging_broker).collect()
}

/// Describes the problems with the copies, most severe first.
pub(super) fn problems(copies: &[MetadataCopy]) -> Vec<String> {
    let mut problems = Vec::new();
    for ((local_id, local), (id, other)) in pairs(copies) {
        if is_different_cluster(local, other) {
            problems.push(different_cluster_message(local_id, local, id, other));
        } else if local.applied == other.applied && local.fingerprint != other.fingerprint {
            problems.push(format!(
                "brokers {local_id} and {id} have different metadata, although both have applied up to \
                 record {}: {} topics and {}. Two clusters were created with the same id and \
                 have mixed. Run `millctl topic list` against both, stop the broker that lacks \
                 topics, move its data directory away, and start it again",
                local.applied, local.topics, other.topics
            ));
        }
    }
    for id in lagging(copies) {
        problems.push(format!(
            "broker {id} lags behind the metadata log: its responses may be out of date"
        ));
    }
    problems
}

/// Explains that two brokers with the same cluster id belong to different clusters, if they do.
pub(super) fn separate_clusters(local: &MetadataCopy, other: &MetadataCopy) -> Option<String> {
    let (local_state, other_state) = (local.state.as_ref()?, other.state.as_ref()?);
    is_different_cluster(local_state, other_state).then(|| {
        different_cluster_message(local.broker.0, local_state, other.broker.0, other_state)
    })
}

fn different_cluster_message(
    local_id: u32,
    local: &CopyState,
    id: u32,
    other: &CopyState,
) -> String {
    let message = format!(
        "broker {id} has this cluster's id but belongs to another cluster, which was created \
         separately from broker {local_id}. The clusters stay isolated, and no data is lost"
    );
    let both_have_leaders = local.has_leader && other.has_leader;
    let (to_keep, to_remove) = match (local.topics, other.topics) {
        (0, 1..) if both_have_leaders => (id, local_id),
        (_, 0) if both_have_leaders => (local_id, id),
        _ => {
            return format!(
                "{message}. Decide which cluster to keep. Then stop the brokers of the other one, \
                 move their data directories away, keep those until their data is no longer \
                 needed, and start the brokers with controller.quorum.voters set to a broker of \
                 the remaining cluster"
            );
        }
    };
    format!(
        "{message}. The cluster of broker {to_remove} has no topics: stop its brokers, move their data \
         directories away, and start them with only controller.quorum.voters = {to_keep}@HOST:PORT"
    )
}

#[cfg(test)]
mod tests {
    use millrace_model::BrokerId;

    use super::*;

    fn copy(broker: u32, founding_id: &str, applied: u64, fingerprint: u64) -> MetadataCopy {
        let state = CopyState {
            founding: (!founding_id.is_empty()).then(|| founding_id.to_owned()),
            applied,
            fingerprint,
            topics: broker,
            brokers: 1,
            has_leader: true,
        };
        MetadataCopy {
            broker: BrokerId(broker),
            state: Some(state),
        }
    }

    #[test]
    fn matching_copies_report_no_problem() {
        let unreachable = MetadataCopy {
            broker: BrokerId(3),
            state: None,
        };
        let copies = [copy(1, "a", 7, 5), copy(2, "a", 7, 5), unreachable];
        assert!(problems(&copies).is_empty());
        assert!(problems(&[]).is_empty());
    }

    #[test]
    fn differences_are_reported() {
        let split = problems(&[copy(0, "a", 7, 5), copy(1, "b", 9, 6)]);
        assert_eq!(split.len(), 1, "{split:?}");
        assert!(
            split[0].contains("The cluster of broker 0 has no topics"),
            "{split:?}"
        );
        let mixed = problems(&[copy(1, "", 7, 5), copy(2, "", 7, 6)]);
        assert!(mixed[0].contains("different metadata"), "{mixed:?}");
        let lag_problems = problems(&[copy(1, "a", 9, 5), copy(2, "a", 7, 6)]);
        assert!(
            lag_problems[0].contains("broker 2 lags"),
            "{lag_problems:?}"
        );
    }
}
