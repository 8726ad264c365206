//! Tests that the console of any broker reports on the whole cluster.

use std::collections::BTreeSet;

use millrace_testkit::poll::eventually;
use serde_json::{Value, json};

use super::rig::Cluster;

/// Each partition has one replica, so every broker must query the other two.
const PARTITIONS: u32 = 6;

/// Enough groups that every broker coordinates some.
const GROUPS: usize = 12;

fn get(cluster: &Cluster, broker: usize, path: &str) -> Value {
    let (status, response) = cluster.api(broker, &format!("GET {path}"), &Value::Null);
    assert_eq!(status, 200, "{path} of broker {broker}: {response}");
    response
}

fn change(cluster: &Cluster, broker: usize, request: &str, body: &Value) -> Value {
    let (status, response) = cluster.api(broker, request, body);
    assert_eq!(status, 200, "{request} by broker {broker}: {response}");
    response
}

/// The rows of a list, by one of their fields.
fn column<'a>(response: &'a Value, list: &str, field: &str) -> Vec<&'a Value> {
    let rows = response[list].as_array().unwrap().iter();
    rows.map(|row| &row[field]).collect()
}

fn cluster_with_records() -> Cluster {
    let cluster = Cluster::start();
    let topic = json!({
        "name": "orders", "partitions": PARTITIONS, "replication_factor": 1, "configs": {"min.insync.replicas": "1"},
    });
    change(&cluster, 1, "POST topics", &topic);
    for broker in 1..=3 {
        eventually("the topic is known", || {
            let response = cluster.api(broker, "GET topics/orders", &Value::Null);
            response.0 == 200
        });
    }
    let partitions = get(&cluster, 1, "topics/orders/partitions");
    let leaders = column(&partitions, "partitions", "leader");
    let leaders: BTreeSet<String> = leaders.iter().map(ToString::to_string).collect();
    assert_eq!(leaders.len(), 3, "{partitions}");
    for partition in 0..PARTITIONS {
        let record =
            json!({"partition": partition, "key": "k", "value": format!("value {partition}")});
        let response = change(&cluster, 2, "POST topics/orders/records", &record);
        assert_eq!(response["offset"], "0", "{response}");
    }
    cluster
}

#[test]
fn every_broker_shows_the_whole_cluster() {
    let cluster = cluster_with_records();
    // The first group creates the offsets topic.
    let mut first = cluster.consume(&["orders", "--group", "group-0", "--count", "6"]);
    // The consumer leaves the group and exits after the last record.
    while !first.line().is_empty() {}
    for group in 0..GROUPS {
        let path = format!("POST group/reset?id=group-{group}");
        let mut reset = json!({"topic": "orders", "to": "earliest"});
        eventually("a group is reset", || {
            let (_, plan) = cluster.api(3, &format!("{path}&plan"), &reset);
            reset["plan"] = plan["plan"].clone();
            cluster.api(3, &path, &reset).0 == 200
        });
    }
    for broker in 1..=3 {
        let records = get(&cluster, broker, "topics/orders/records");
        let values = column(&records, "records", "value").len();
        assert_eq!(values, PARTITIONS as usize, "broker {broker}: {records}");
        assert_eq!(records["missing"], Value::Null, "{records}");
        // A broker's view of the groups may be as old as its last refresh.
        let record = eventually("the groups are known", || {
            let record = get(&cluster, broker, "topics/orders/records/5/0");
            (record["read_by"].as_array().unwrap().len() == GROUPS).then_some(record)
        });
        assert_eq!(record["value"], "value 5");
        let value = get(&cluster, broker, "topics/orders/records/4/0/value");
        assert_eq!(value, "value 4");

        let partitions = get(&cluster, broker, "topics/orders/partitions");
        let high_watermarks = column(&partitions, "partitions", "high_watermark");
        assert!(
            high_watermarks.iter().all(|end| **end == "1"),
            "{partitions}"
        );
        let topic = get(&cluster, broker, "topics/orders");
        assert!(topic["bytes"].as_u64() > Some(0), "{topic}");
        let timeline = get(&cluster, broker, "topics/orders/timeline?from=1h&bars=1");
        assert_eq!(timeline["records"], json!([PARTITIONS]), "{timeline}");

        let groups = get(&cluster, broker, "groups");
        assert_eq!(groups["total"], GROUPS, "broker {broker}: {groups}");
        assert_eq!(
            column(&groups, "groups", "lag"),
            vec![6; GROUPS],
            "{groups}"
        );
        let verdicts = column(&groups, "groups", "verdict");
        for group in ["group-3", "group-7"] {
            let group = get(&cluster, broker, &format!("group?id={group}"));
            let lags = column(&group, "offsets", "lag");
            assert_eq!(lags, vec![1; PARTITIONS as usize], "{group}");
            // The verdict is the same in every view.
            assert_eq!(&group["offsets"][0]["verdict"], verdicts[0], "{group}");
        }

        let response = get(&cluster, broker, "cluster");
        let versions = column(&response, "brokers", "version");
        assert!(versions.iter().all(|it| it.is_string()), "{response}");
        assert_eq!(response["missing"], Value::Null, "{response}");
        let cores = get(&cluster, broker, "cores");
        let brokers: BTreeSet<String> = column(&cores, "shards", "broker")
            .iter()
            .map(ToString::to_string)
            .collect();
        assert_eq!(brokers.len(), 3, "{cores}");
        // The topic was created through the first broker.
        let changes = get(&cluster, broker, "changes");
        let texts = column(&changes, "changes", "text");
        assert!(texts.iter().any(|it| **it == "topic created"), "{changes}");
    }
    change(&cluster, 1, "DELETE group?id=group-5", &json!({}));
    eventually("the group is gone", || {
        let groups = get(&cluster, 2, "groups?match=group-5");
        (groups["total"] == 0).then_some(())
    });
}

#[test]
fn the_doctor_covers_all_brokers_and_names_a_dead_one() {
    let cluster = Cluster::start();
    let expect = |exit_code, observed: Value, missing: Value| {
        eventually("both diagnoses cover the running brokers", || {
            let (code, millctl_report) = cluster.doctor();
            let reports = [millctl_report, get(&cluster, 1, "doctor?seconds=1")];
            let covers =
                |it: &Value| it["brokers"] == observed && it["missing"][0]["broker"] == missing;
            (code == Some(exit_code) && reports.iter().all(covers)).then_some(())
        });
    };
    expect(0, json!([1, 2, 3]), Value::Null);
    for seconds in ["0", "61", "x"] {
        let request = format!("GET doctor?seconds={seconds}");
        assert_eq!(cluster.api(1, &request, &Value::Null).0, 400);
    }
    cluster.signal(3, "-KILL");
    expect(4, json!([1, 2]), json!(3));
}

#[test]
fn an_unresponsive_broker_is_reported_and_does_not_block_responses() {
    let cluster = cluster_with_records();
    cluster.signal(3, "-STOP");
    let response = eventually("the third broker is reported missing", || {
        let response = get(&cluster, 1, "cluster");
        (response["brokers"][2]["answers"] == false).then_some(response)
    });
    assert!(
        response["troubles"]
            .to_string()
            .contains("Broker 3 is unavailable"),
        "{response}"
    );
    let records = get(&cluster, 1, "topics/orders/records");
    assert_eq!(column(&records, "records", "value").len(), 4, "{records}");
    let missing = &records["missing"][0];
    assert_eq!(
        (&missing["broker"], &missing["partitions"]),
        (&json!(3), &json!(2))
    );
    assert_eq!(get(&cluster, 1, "topics")["topics"][0]["name"], "orders");
    let mut events = cluster.event_lines(1, "topics/orders/follow").take(300);
    assert!(events.any(|line| line.contains("\"missing\":")));
    cluster.signal(3, "-CONT");
    eventually("the broker is available again", || {
        let records = get(&cluster, 1, "topics/orders/records");
        records["missing"].is_null()
    });
    // The stream covers the partitions that were unavailable, and ends with the topic.
    for partition in 0..PARTITIONS {
        let value = format!("new {partition}");
        let record = json!({"partition": partition, "value": value});
        eventually("a record is written", || {
            cluster.api(1, "POST topics/orders/records", &record).0 == 200
        });
        assert!(events.any(|line| line.contains(&value)), "{value}");
    }
    change(
        &cluster,
        1,
        "DELETE topics/orders",
        &json!({"id": get(&cluster, 1, "topics/orders")["id"], "name": "orders"}),
    );
    let last = events.filter(|line| line.starts_with("event:")).last();
    assert_eq!(last.unwrap(), "event: error");
}
