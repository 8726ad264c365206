//! `docs/reference/metrics.md`, from a scrape in which every metric has a sample.

use std::time::Duration;

use millrace_engine::metrics::{
    BlockedPartition, Exposition, GroupProgress, GroupsInState, GroupsReport, Report, ShardMetrics,
    ShareLag, TransactionsReport,
};
use millrace_model::{ErrorCode, ShardId};

use crate::broker_report::broker;
use crate::{check, code, header, heading, row};

#[test]
fn the_metrics_page_is_current() {
    let mut page = heading("Metrics");
    page += "The broker serves these metrics at `/metrics` on its HTTP address.\n\n";
    page += &header(&["Metric", "Type", "Labels", "Description"]);
    let text = scrape();
    for family in text.split("# HELP ").skip(1) {
        let mut lines = family.lines();
        let (name, help) = lines.next().unwrap().split_once(' ').unwrap();
        let (_, kind) = lines.next().unwrap().rsplit_once(' ').unwrap();
        let sample = lines
            .next()
            .unwrap_or_else(|| panic!("add a sample of {name} to `scrape`"));
        let pairs = sample.split(['{', ',']).skip(1);
        let names = pairs.map(|pair| pair.split_once('=').unwrap().0);
        let labels: Vec<String> = names.filter(|label| *label != "le").map(code).collect();
        page += &row(&[&code(name), kind, &labels.join(", "), help]);
    }
    check("reference/metrics.md", &page);
}

fn scrape() -> String {
    let shard = ShardMetrics::new(ShardId(0));
    shard.count_rejected_append(ErrorCode::CorruptMessage);
    shard.kafka_request("Produce", Duration::ZERO);
    shard.login("PLAIN", true);
    shard.denied_operation("topic");
    let mut snapshots = [shard.snapshot()];
    snapshots[0].topics = vec![("t".into(), Default::default())];
    let groups = GroupsReport {
        states: vec![GroupsInState {
            group_type: "classic",
            state: "Stable",
            groups: 1,
            members: 3,
        }],
        share_lags: vec![ShareLag {
            group: "q".to_owned(),
            topic: "t".to_owned(),
            partition: 0,
            records: 2,
        }],
        progress: vec![GroupProgress {
            group: "g".to_owned(),
            topic: "t".to_owned(),
            partition: 0,
            committed: 5,
            high_watermark: Some(7),
        }],
        omitted: 0,
    };
    let transactions = TransactionsReport {
        held_back: vec![BlockedPartition {
            topic: "orders".to_owned(),
            partition: 7,
            lag: 12,
        }],
        omitted: 0,
        overdue: 1,
    };
    let report = Report {
        shards: &snapshots,
        broker: &broker(),
        groups: &groups,
        transactions: &transactions,
    };
    report.render(Exposition::Prometheus)
}
