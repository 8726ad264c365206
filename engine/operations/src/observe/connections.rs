//! `/connections`: the open connections and their activity.
//!
//! Each connection counts its traffic in plain cells, without a clock or timer. Current rates are
//! computed on request from two samples taken one second apart.

use millrace_runtime::collections::HashMap;
use millrace_shard::shard::Shard;
use millrace_shard::shard::pace::offload;
use millrace_shard::shard::services::ListedConnection;
use std::rc::Rc;
use std::time::Duration;

use millrace_latency::{ConnectionEntry, ConnectionsDocument, VERSION};
use millrace_model::{ShardId, sort};
use millrace_replication::Rejection;
use millrace_runtime::sleep;

use super::{Page, PageError, Query, json, shards, text};

pub(super) const KEYS: &[&str] = &["format", "shard", "limit"];

/// Default number of connections listed, which makes a response of a few hundred kilobytes.
const DEFAULT_LIMIT: usize = 1000;

/// Maximum number of connections listed. A native protocol response is limited to 4 MiB.
const MAX_LIMIT: usize = 5000;

/// Interval between the two samples.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

pub(super) async fn respond(shard: &Rc<Shard>, query: &Query<'_>) -> Result<Page, PageError> {
    let as_json = query.one_of("format", &[("text", false), ("json", true)])?;
    let limit = query.limit(DEFAULT_LIMIT)?.min(MAX_LIMIT);
    let requested = shards(shard, query.value("shard"))?;
    let (before, started_at) = (gather(shard, &requested).await?, millrace_runtime::now());
    sleep(SAMPLE_INTERVAL).await;
    let (now, seconds) = (
        gather(shard, &requested).await?,
        millrace_runtime::elapsed(started_at).as_secs_f64(),
    );
    let items = before.len() + now.len();
    let render = move || {
        let document = document(before, now, seconds, limit);
        match as_json {
            true => json(&document),
            false => text(document.to_string()),
        }
    };
    Ok(offload(items, render).await)
}

pub(super) async fn gather(
    shard: &Rc<Shard>,
    requested: &[ShardId],
) -> Result<Vec<ListedConnection>, Rejection> {
    let mut connections = Vec::new();
    for owner in requested {
        let local = async |shard: Rc<Shard>| {
            let mut local = Vec::new();
            for service in shard.services().iter() {
                local.extend(service.list_connections(&shard).await);
            }
            local
        };
        connections.extend(shard.on(*owner, local).await?);
    }
    Ok(connections)
}

/// Lists the current connections, busiest first, with their rates since `before`.
fn document(
    before: Vec<ListedConnection>,
    now: Vec<ListedConnection>,
    seconds: f64,
    limit: usize,
) -> ConnectionsDocument {
    let key = |connected: &ListedConnection| (connected.id, connected.entry.peer.clone());
    let bytes = |entry: &ConnectionEntry| (entry.bytes_in, entry.bytes_out);
    let before: HashMap<_, _> = before
        .iter()
        .map(|it| (key(it), bytes(&it.entry)))
        .collect();
    let with_rates = now.into_iter().map(|connected| {
        // For a new connection, all traffic falls within the interval.
        let (bytes_in, bytes_out) = before.get(&key(&connected)).copied().unwrap_or_default();
        let mut entry = connected.entry;
        let rate = |now: u64, before| now.saturating_sub(before) as f64 / seconds;
        entry.bytes_in_per_second = rate(entry.bytes_in, bytes_in);
        entry.bytes_out_per_second = rate(entry.bytes_out, bytes_out);
        entry
    });
    let mut connections: Vec<ConnectionEntry> = with_rates.collect();
    let total_rate =
        |entry: &ConnectionEntry| entry.bytes_in_per_second + entry.bytes_out_per_second;
    sort::by(&mut connections, |a, b| {
        let by_bytes = || (b.bytes_in + b.bytes_out).cmp(&(a.bytes_in + a.bytes_out));
        total_rate(b).total_cmp(&total_rate(a)).then_with(by_bytes)
    });
    let total = connections.len() as u64;
    connections.truncate(limit);
    ConnectionsDocument {
        version: VERSION,
        total,
        connections,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn connected(id: usize, bytes_in: u64) -> ListedConnection {
        let entry = ConnectionEntry {
            peer: "127.0.0.1:1".to_owned(),
            bytes_in,
            ..ConnectionEntry::default()
        };
        ListedConnection { id, entry }
    }

    #[test]
    fn a_rate_is_the_difference_between_two_samples() {
        let before = vec![connected(1, 1_000_000), connected(2, 100), connected(3, 5)];
        let now = vec![
            connected(1, 1_000_000),
            connected(2, 2_100),
            connected(4, 500),
        ];
        let document = document(before, now, 2.0, 2);
        assert_eq!((document.total, document.connections.len()), (3, 2));
        let entries = document.connections.iter();
        let entries: Vec<_> = entries
            .map(|it| (it.bytes_in, it.bytes_in_per_second))
            .collect();
        assert_eq!(entries, [(2_100, 1_000.0), (500, 250.0)]);
    }
}
