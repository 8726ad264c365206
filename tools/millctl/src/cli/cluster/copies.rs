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
const PAUSE: Duration = Duration::from_millis(200);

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
            tokio::time::sleep(PAUSE).await;
        }
        copies = client.compare_metadata().await.unwrap_or_default();
        if behind(&copies).is_empty() {
            break;
        }
    }
    copies
}

pub(super) fn shown(copies: &[MetadataCopy]) -> Vec<CopySummary> {
    let shown = |it: &MetadataCopy| {
        let state = it.state.as_ref();
        CopySummary {
            broker: it.broker.0,
            answers: state.is_some(),
            founding: state.and_then(|state| state.founding.clone()),
            applied: state.map(|state| state.applied),
            topics: state.map(|state| state.topics),
        }
    };
    copies.iter().map(shown).collect()
}

/// Pairs this broker's copy with that of each other broker that responded.
fn pairs(copies: &[MetadataCopy]) -> impl Iterator<Item = ((u32, &CopyState), (u32, &CopyState))> {
    let mut known = copies
        .iter()
        .filter_map(|it| Some((it.broker.0, it.state.as_ref()?)));
    let own = known.next();
    known.filter_map(move |other| Some((own?, other)))
}

fn is_apart(one: &CopyState, other: &CopyState) -> bool {
    matches!((&one.founding, &other.founding), (Some(one), Some(other)) if one != other)
}

/// Returns the brokers that lag behind another broker of the same cluster.
fn behind(copies: &[MetadataCopy]) -> BTreeSet<u32> {
    let behind = |((me, own), (id, other)): ((u32, &CopyState), (u32, &CopyState))| {
        if is_apart(own, other) || own.applied == other.applied {
            return None;
        }
        Some(if own.applied < other.applied { me } else { id })
    };
    pairs(copies).filter_map(behind).collect()
}

/// Describes the problems with the copies, most severe first.
pub(super) fn problems(copies: &[MetadataCopy]) -> Vec<String> {
    let mut problems = Vec::new();
    for ((me, own), (id, other)) in pairs(copies) {
        if is_apart(own, other) {
            problems.push(apart(me, own, id, other));
        } else if own.applied == other.applied && own.fingerprint != other.fingerprint {
            problems.push(format!(
                "brokers {me} and {id} have different metadata, although both have applied up to \
                 record {}: {} topics and {}. Two clusters were created with the same id and \
                 have mixed. Run `millctl topic list` against both, stop the broker that lacks \
                 topics, move its data directory away, and start it again",
                own.applied, own.topics, other.topics
            ));
        }
    }
    for id in behind(copies) {
        problems.push(format!(
            "broker {id} lags behind the metadata log: its responses may be out of date"
        ));
    }
    problems
}

fn apart(me: u32, own: &CopyState, id: u32, other: &CopyState) -> String {
    let what = format!(
        "broker {id} has this cluster's id but belongs to another cluster, which was created \
         separately from broker {me}. The clusters stay isolated, and no data is lost"
    );
    let is_sure = own.has_leader && other.has_leader;
    let (stays, goes) = match (own.topics, other.topics) {
        (0, 1..) if is_sure => (id, me),
        (_, 0) if is_sure => (me, id),
        _ => {
            return format!(
                "{what}. Decide which cluster to keep. Then stop the brokers of the other one, \
                 move their data directories away, keep those until their data is no longer \
                 needed, and start the brokers with controller.quorum.voters set to a broker of \
                 the remaining cluster"
            );
        }
    };
    format!(
        "{what}. The cluster of broker {goes} has no topics: stop its brokers, move their data \
         directories away, and start them with only controller.quorum.voters = {stays}@HOST:PORT"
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
        let away = MetadataCopy {
            broker: BrokerId(3),
            state: None,
        };
        let copies = [copy(1, "a", 7, 5), copy(2, "a", 7, 5), away];
        assert!(problems(&copies).is_empty());
        assert!(problems(&[]).is_empty());
    }

    #[test]
    fn differences_are_reported() {
        let apart = problems(&[copy(0, "a", 7, 5), copy(1, "b", 9, 6)]);
        assert_eq!(apart.len(), 1, "{apart:?}");
        assert!(
            apart[0].contains("The cluster of broker 0 has no topics"),
            "{apart:?}"
        );
        let mixed = problems(&[copy(1, "", 7, 5), copy(2, "", 7, 6)]);
        assert!(mixed[0].contains("different metadata"), "{mixed:?}");
        let late = problems(&[copy(1, "a", 9, 5), copy(2, "a", 7, 6)]);
        assert!(late[0].contains("broker 2 lags"), "{late:?}");
    }
}
