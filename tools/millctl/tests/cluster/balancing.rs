//! Load reports, the preview and pins on three real brokers.

use std::collections::BTreeSet;

use millrace_testkit::poll::eventually;
use serde_json::{Value, json};

use super::rig::Cluster;

#[test]
fn hot_leaders_stay_while_they_are_pinned_and_spread_afterwards() {
    let cluster = Cluster::start_with(&[("auto.rebalance.window.ms", "4000")]);
    let run = |command: &str| -> Value {
        eventually(command, || {
            serde_json::from_str(&cluster.run(1, command, "").ok()?).ok()
        })
    };
    run("topic create hot --partitions 6 --replication-factor 3");
    for partition in 0..6 {
        run(&format!(
            "cluster reassign hot --partition {partition} --replicas 1,2,3"
        ));
    }
    let records = format!("{}\n", "x".repeat(50_000)).repeat(4);
    let leaders_after_writes = || {
        for partition in 0..6 {
            cluster
                .run(1, &format!("produce hot --partition {partition}"), &records)
                .unwrap();
        }
        let topic = run("topic describe hot");
        let partitions = topic["partitions"].as_array().unwrap().iter();
        BTreeSet::from_iter(partitions.map(|it| it["replicas"][0].as_u64())).len()
    };
    let preview = eventually("a lasting overload", || {
        assert_eq!(leaders_after_writes(), 1);
        let preview = run("cluster balance");
        let rate = preview["brokers"][0]["client_bytes_per_second"].as_u64()?;
        (rate > 50_000 && preview["notes"] == json!([])).then_some(preview)
    });
    assert_eq!(preview["pinned_topics"], json!(["hot"]));
    assert_eq!(preview["moves"], json!([]));

    assert!(cluster.run(1, "cluster unpin missing", "").is_err());
    run("cluster unpin hot");
    eventually("leaders on all brokers", || leaders_after_writes() == 3);
}
