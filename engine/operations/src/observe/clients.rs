//! `/clients`: the metrics that clients report, next to the broker's own latency.

use std::rc::Rc;

use millrace_latency::{ClientEntry, ClientsDocument, VERSION};
use millrace_macros::boxed;
use millrace_model::sort;
use millrace_replication::Rejection;
use millrace_shard::shard::Shard;

use super::{HistReport, Page, PageError, Query, Report, json, text};

pub(super) const KEYS: &[&str] = &["format", "limit"];

/// Default number of clients listed.
const DEFAULT_LIMIT: usize = 100;

pub(super) async fn respond(shard: &Rc<Shard>, query: &Query<'_>) -> Result<Page, PageError> {
    let as_json = query.one_of("format", &[("text", false), ("json", true)])?;
    let limit = query.limit(DEFAULT_LIMIT)?;
    let mut clients = gather(shard).await?;
    sort::by(&mut clients, |a, b| b.delay_ms().total_cmp(&a.delay_ms()));
    clients.truncate(limit);
    let sections = HistReport::parse(shard, &Query::parse("format=json", HistReport::KEYS)?)?;
    let latencies = sections[0].collect(shard).await?;
    let document = ClientsDocument {
        version: VERSION,
        broker_us: latencies.median_us(),
        clients,
    };
    Ok(match as_json {
        true => json(&document),
        false => text(document.to_string()),
    })
}

/// Collects the recent client reports from all shards.
#[boxed]
pub async fn gather(shard: &Rc<Shard>) -> Result<Vec<ClientEntry>, Rejection> {
    let mut reports = Vec::new();
    let collect_local = async |shard: Rc<Shard>| {
        let services = shard.services().iter();
        services
            .flat_map(|service| service.pushed_client_metrics())
            .collect::<Vec<_>>()
    };
    for shard_reports in shard.on_all(collect_local).await {
        reports.extend(shard_reports?);
    }
    Ok(reports)
}
