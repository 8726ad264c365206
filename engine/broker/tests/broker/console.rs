//! Tests the responses and errors of each route of the console API.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use millrace_client::{GroupOptions, OffsetReset, ProducerRecord};
use millrace_model::{PartitionId, Timestamp};
use serde_json::{Value, json};

use crate::logins::{connect_as, password_of, stored_passwords};
use crate::rig::{Rig, producer};

/// The headers that a mutating API request needs.
const MUTATION_HEADERS: &str = "content-type: application/json\r\nx-millrace: 1\r\n";

/// An HTTP response.
struct HttpResponse {
    status: u16,
    head: String,
    body: Vec<u8>,
}

impl HttpResponse {
    fn json(&self) -> Value {
        let text = String::from_utf8_lossy(&self.body);
        serde_json::from_str(&text).unwrap_or_else(|_| panic!("no JSON: {text}"))
    }

    fn header(&self, name: &str) -> Option<&str> {
        let mut lines = self.head.lines();
        lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
    }
}

/// Sends a request to the broker. A `Host` in `headers` overrides the default.
fn call(rig: &Rig, line: &str, headers: &str, body: &str) -> HttpResponse {
    let mut stream = TcpStream::connect(rig.broker().http().unwrap()).unwrap();
    stream
        .set_read_timeout(Some(Duration::from_secs(60)))
        .unwrap();
    let host = match headers.contains("host:") {
        true => "",
        false => "host: localhost\r\n",
    };
    let len = body.len();
    write!(
        stream,
        "{line} HTTP/1.1\r\n{host}{headers}content-length: {len}\r\nconnection: close\r\n\r\n{body}"
    )
    .unwrap();
    let mut bytes = Vec::new();
    stream.read_to_end(&mut bytes).unwrap();
    let end = bytes.windows(4).position(|window| window == b"\r\n\r\n");
    let end = end.expect("a response has a header section");
    let head = String::from_utf8(bytes[..end].to_vec()).unwrap();
    HttpResponse {
        status: head[9..12].parse().unwrap(),
        head,
        body: bytes[end + 4..].to_vec(),
    }
}

fn get(rig: &Rig, path: &str) -> Value {
    let response = call(rig, &format!("GET /api/v1/{path}"), "", "");
    assert_eq!(response.status, 200, "{path}: {}", response.json());
    response.json()
}

fn change(rig: &Rig, line: &str, body: &Value) -> HttpResponse {
    let (method, path) = line.split_once(' ').unwrap();
    let line = format!("{method} /api/v1/{path}");
    call(rig, &line, MUTATION_HEADERS, &body.to_string())
}

/// Replaces values that differ between runs with their type.
fn normalize(mut value: Value) -> Value {
    const VOLATILE_FIELDS: [&str; 20] = [
        "at_ms",
        "console",
        "id",
        "cluster_id",
        "started_ms",
        "kafka",
        "quic",
        "address",
        "console_ms",
        "timestamp",
        "bytes",
        "rates",
        "acknowledged",
        "in_bytes",
        "in_records",
        "shard",
        "behind_ms",
        "member",
        "seconds",
        "host",
    ];
    fn visit(value: &mut Value) {
        match value {
            Value::Object(fields) => {
                for (name, value) in fields {
                    if VOLATILE_FIELDS.contains(&name.as_str())
                        && !value.is_null()
                        && !value.is_object()
                    {
                        *value = json!("*");
                    }
                    visit(value);
                }
            }
            Value::Array(values) => values.iter_mut().for_each(visit),
            _ => {}
        }
    }
    visit(&mut value);
    value
}

async fn populated_rig() -> Rig {
    let rig = Rig::start();
    let client = rig.client().await;
    let configs = [("retention.ms", "3600000")];
    client
        .create_topic("orders", Some(2), &configs)
        .await
        .unwrap();
    client.create_topic("payments", Some(1), &[]).await.unwrap();
    let sender = producer(&client, "orders").await;
    let started_at = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    let started_at = i64::try_from(started_at.as_millis()).unwrap() - 10;
    for number in 0..10 {
        let value = format!("{{\"id\":{number},\"total\":9007199254740993}}");
        let record = ProducerRecord::new(value).with_key(format!("user-{number}"));
        // Records of different partitions are ordered by timestamp.
        let record = record.with_timestamp(Timestamp(started_at + number));
        sender.send(record).await.unwrap().await.unwrap();
    }
    sender.close().await;
    rig
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_route_responds() {
    let rig = populated_rig().await;
    let session = json!({"user": null, "may_change": true, "why_not": null, "logins": false, "sees_all": true});
    assert_eq!(get(&rig, "session"), session);

    let cluster = normalize(get(&rig, "cluster"));
    assert_eq!(
        cluster,
        json!({
            "cluster_id": "*", "version": env!("CARGO_PKG_VERSION"), "broker": 0, "controller": 0, "started_ms": "*",
            "kafka": "*", "quic": "*", "topics": 2, "partitions": 3,
            "brokers": [{
                "id": "*", "state": "active", "cordoned": false, "address": "*", "kafka": "*", "listeners": [], "rack": null, "shards": 2,
                "leaders": 3, "replicas": 3, "voter": true, "answers": true,
                "version": env!("CARGO_PKG_VERSION"), "console": "*", "console_tls": false, "rates": null
            }],
            "rates": null, "acknowledged": null, "troubles": [], "moving": 0, "moves": [],
            "console_ms": "*"
        })
    );

    let row = |name: &str, partitions, retention: Value, touched: bool| {
        let bytes = if touched { json!("*") } else { Value::Null };
        json!({
            "name": name, "id": "*", "partitions": partitions, "replication_factor": 1, "internal": false, "state": "fine",
            "bytes": bytes, "in_bytes": null, "in_records": null, "retention_ms": retention, "cleanup_policy": "delete"
        })
    };
    let orders = row("orders", 2, json!("3600000"), true);
    let payments = row("payments", 1, json!("604800000"), false);
    let topics = json!({"total": 2, "next": null, "topics": [orders, payments], "near": []});
    assert_eq!(normalize(get(&rig, "topics")), topics);
    let page = get(&rig, "topics?limit=1");
    assert_eq!(
        (&page["total"], &page["next"]),
        (&json!(2), &json!("orders"))
    );
    let page = get(&rig, "topics?limit=1&after=orders&match=PAY");
    assert_eq!(
        (&page["total"], &page["topics"][0]["name"]),
        (&json!(1), &json!("payments"))
    );
    assert_eq!(get(&rig, "topics?match=ordr")["near"], json!(["orders"]));
    assert_eq!(
        get(&rig, "topics?sort=bytes")["topics"][0]["name"],
        "orders"
    );

    let topic = get(&rig, "topics/orders");
    let settings = topic["configs"].as_array().unwrap();
    let retention = settings
        .iter()
        .find(|it| it["name"] == "retention.ms")
        .unwrap();
    assert_eq!(
        (
            &retention["value"],
            &retention["is_default"],
            &retention["default"],
            &retention["type"]
        ),
        (
            &json!("3600000"),
            &json!(false),
            &json!("604800000"),
            &json!("long")
        )
    );
    assert_eq!(topic["groups"], json!([]));

    let partitions = normalize(get(&rig, "topics/orders/partitions?limit=1"));
    assert_eq!(
        (&partitions["total"], &partitions["next"]),
        (&json!(2), &json!(0))
    );
    let first = &partitions["partitions"][0];
    assert_eq!(
        (&first["leader"], &first["state"]),
        (&json!(0), &json!("fine"))
    );

    let timeline = get(&rig, "topics/orders/timeline?from=1h&bars=1");
    assert_eq!(timeline["records"], json!([10]));
    let change = |name: &str| {
        json!({
            "at_ms": "*", "user": null, "address": "*", "text": "topic created", "resource": "topic",
            "operation": "Create", "name": name, "broker": 0
        })
    };
    let changes = normalize(get(&rig, "changes?limit=2"));
    let response = json!([change("payments"), change("orders")]);
    assert_eq!(changes, json!({"changes": response}));

    let parsed_query = json!({"terms": ["key is a", "not: has no value"], "error": null});
    assert_eq!(get(&rig, "query?q=key:a+-null"), parsed_query);
    let fault = get(&rig, "query?q=a+size%3Ex");
    assert_eq!(fault["error"]["at"], 2);

    let access = json!({
        "logins": false, "rules_hold": false, "total_users": 0, "users": [], "total_rules": 0, "rules": []
    });
    assert_eq!(get(&rig, "access"), access);

    for path in [
        "latency?window=start",
        "latency?window=10s",
        "slow",
        "cores",
        "connections",
        "groups",
    ] {
        get(&rig, path);
    }
    let latency = get(&rig, "latency?window=start");
    let response = latency["sentence"].as_str().unwrap();
    assert!(
        response.starts_with("A batch is acknowledged after "),
        "{response}"
    );
    assert_eq!(get(&rig, "latency?topic=orders")["window"], "start");
    assert_eq!(get(&rig, "cores")["shards"].as_array().unwrap().len(), 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_are_read_in_both_directions() {
    let rig = populated_rig().await;
    let newest = get(&rig, "topics/orders/records?limit=4");
    let keys = |page: &Value| -> Vec<String> {
        let records = page["records"].as_array().unwrap().iter();
        records
            .map(|it| it["key"].as_str().unwrap().to_owned())
            .collect()
    };
    assert_eq!(keys(&newest), ["user-9", "user-8", "user-7", "user-6"]);
    let first = &newest["records"][0];
    let expected = json!({
        "partition": first["partition"], "offset": first["offset"], "timestamp": first["timestamp"], "key": "user-9",
        "value": "{\"id\":9,\"total\":9007199254740993}", "value_bytes": 33, "value_cut": false, "headers": [],
        "compression": "none", "transactional": false
    });
    assert_eq!(*first, expected);
    assert!(first["offset"].is_string());
    // Page back to the start. Each record must appear once.
    let mut seen = keys(&newest);
    let mut next = newest["next"].clone();
    while let Some(cursor) = next.as_str() {
        let page = get(
            &rig,
            &format!("topics/orders/records?limit=4&cursor={cursor}"),
        );
        seen.extend(keys(&page));
        next = page["next"].clone();
    }
    let all: Vec<String> = (0..10).rev().map(|it| format!("user-{it}")).collect();
    assert_eq!(seen, all);
    let oldest = get(&rig, "topics/orders/records?from=oldest");
    assert_eq!(keys(&oldest), all.iter().rev().cloned().collect::<Vec<_>>());
    assert_eq!(oldest["next"], Value::Null);
    let last_hour = get(&rig, "topics/orders/records?from=@1h&q=value.id%3E7");
    assert_eq!(keys(&last_hour), ["user-8", "user-9"]);
    let (partition, offset) = (&first["partition"], first["offset"].as_str().unwrap());
    let record = get(&rig, &format!("topics/orders/records/{partition}/{offset}"));
    assert_eq!(
        (&record["key"], &record["read_by"]),
        (&json!("user-9"), &json!([]))
    );
    let part = format!("GET /api/v1/topics/orders/records/{partition}/{offset}/value");
    let part = call(&rig, &part, "range: bytes=1-4\r\n", "");
    assert_eq!(
        (part.status, part.body.as_slice()),
        (206, b"\"id\"".as_slice())
    );
    assert!(
        part.header("content-disposition")
            .unwrap()
            .starts_with("attachment")
    );
    for missing in ["0/999", "7/0", "x/0"] {
        let response = call(
            &rig,
            &format!("GET /api/v1/topics/orders/records/{missing}"),
            "",
            "",
        );
        assert!([400, 404].contains(&response.status), "{missing}");
        assert!(response.json()["error"]["message"].is_string());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cursors_return_each_record_once_and_in_order() {
    let rig = Rig::start();
    let client = rig.client().await;
    // The first topic's first batches exceed a request's bytes. The second has too many partitions
    // for a forward read.
    let cases = [
        (20, 900_000, &["oldest", "@1", "newest"][..]),
        (70, 1, &["newest"]),
    ];
    for (partitions, value_len, starts) in cases {
        let topic = format!("t{partitions}");
        let configs = [("retention.ms", "-1")];
        client
            .create_topic(&topic, Some(partitions), &configs)
            .await
            .unwrap();
        let sender = producer(&client, &topic).await;
        let timestamps = 1..=i64::from(partitions) + 5;
        for (timestamp, partition) in timestamps.clone().zip((0..partitions).cycle()) {
            let record = ProducerRecord::new("x".repeat(value_len))
                .to_partition(PartitionId(partition))
                .with_timestamp(Timestamp(timestamp));
            sender.send(record).await.unwrap().await.unwrap();
        }
        for from in starts {
            let (mut next, mut seen) = (Some(format!("from={from}")), Vec::new());
            for _ in timestamps.clone() {
                let Some(position) = &next else { break };
                let page = get(&rig, &format!("topics/{topic}/records?limit=10&{position}"));
                let records = page["records"].as_array().unwrap().iter();
                // A later page reads only the partitions whose records it returns.
                let scanned = page["looked_at"]["records"].as_u64().unwrap();
                let is_bounded = seen.is_empty() || scanned <= 2 * records.len() as u64;
                assert!(is_bounded, "{topic}, {position}: {scanned}");
                seen.extend(records.map(|it| it["timestamp"].as_i64().unwrap()));
                next = page["next"].as_str().map(|it| format!("cursor={it}"));
            }
            if *from == "newest" {
                seen.reverse();
            }
            assert_eq!(
                (seen, next),
                (timestamps.clone().collect(), None),
                "{topic}, {from}"
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unusual_records_are_preserved() {
    let rig = Rig::start();
    let client = rig.client().await;
    client.create_topic("strange", Some(1), &[]).await.unwrap();
    let sender = producer(&client, "strange").await;
    let long = "\u{e9}".repeat(200_000);
    let values: [&[u8]; 3] = [
        b"</script><b>\x01\xe2\x80\xae",
        &[0xff, 0, 1],
        long.as_bytes(),
    ];
    for value in values {
        let record = ProducerRecord::new(value.to_vec());
        sender.send(record).await.unwrap().await.unwrap();
    }
    let page = get(&rig, "topics/strange/records?from=oldest");
    let records = &page["records"];
    assert_eq!(records[0]["value"], "</script><b>\u{1}\u{202e}");
    assert_eq!(
        (&records[1]["value"], &records[1]["value_hex"]),
        (&Value::Null, &json!("ff0001"))
    );
    assert_eq!(records[2]["value_cut"], true);
    assert_eq!(records[2]["value"].as_str().unwrap().len(), 4096);
    assert_eq!(records[2]["value_bytes"], 400_000);
    let one = get(&rig, "topics/strange/records/0/2");
    assert_eq!(one["value"].as_str().unwrap().len(), 256 << 10);
    let full_value = call(&rig, "GET /api/v1/topics/strange/records/0/2/value", "", "");
    assert_eq!(full_value.body, long.as_bytes());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_topic_change_returns_its_command() {
    let rig = Rig::start();
    let request = json!({"name": "t", "partitions": 2, "configs": {"retention.ms": "1000"}});
    let plan = change(&rig, "POST topics?plan", &request).json();
    let command = "millctl topic create t --partitions 2 --config retention.ms=1000";
    assert_eq!(plan, json!({"done": false, "command": command}));
    assert_eq!(get(&rig, "topics")["total"], 0);
    let created = change(&rig, "POST topics", &request);
    assert_eq!(
        (created.status, &created.json()["done"]),
        (200, &json!(true))
    );
    let duplicate = change(&rig, "POST topics", &request);
    let error = &duplicate.json()["error"];
    assert_eq!(
        (duplicate.status, &error["code"]),
        (409, &json!("TOPIC_ALREADY_EXISTS"))
    );
    assert_eq!(error["again"], false);

    let id = get(&rig, "topics/t")["id"].clone();
    let altered =
        json!({"id": id, "partitions": 3, "configs": {"retention.ms": null, "segment.ms": "5000"}});
    let altered = change(&rig, "PATCH topics/t", &altered).json();
    let command =
        "millctl topic alter t --partitions 3 --reset retention.ms --config segment.ms=5000";
    assert_eq!(altered, json!({"done": true, "command": command}));
    let topic = get(&rig, "topics/t");
    assert_eq!(
        (&topic["partitions"], &topic["retention_ms"]),
        (&json!(3), &json!("604800000"))
    );
    let stale =
        json!({"id": id, "configs": {"segment.ms": "1"}, "seen": {"segment.ms": "604800000"}});
    let stale = change(&rig, "PATCH topics/t", &stale);
    let response = &stale.json()["error"]["message"];
    assert_eq!(
        (stale.status, response),
        (
            409,
            &json!("another user has set segment.ms to `5000` in the meantime")
        )
    );
    let invalid = json!({"id": id, "configs": {"retention.ms": "soon"}});
    let invalid = change(&rig, "PATCH topics/t", &invalid);
    assert_eq!(
        (invalid.status, &invalid.json()["error"]["code"]),
        (400, &json!("INVALID_CONFIG"))
    );

    let record = json!({"key": "k", "value": "v", "headers": {"a": "b"}});
    let produced = change(&rig, "POST topics/t/records", &record).json();
    assert_eq!(
        (&produced["done"], &produced["offset"]),
        (&json!(true), &json!("0"))
    );
    let newest = get(&rig, "topics/t/records");
    assert_eq!(
        newest["records"][0]["headers"],
        json!([{"name": "a", "value": "b"}])
    );
    assert_eq!(newest["records"][0]["partition"], produced["partition"]);

    for (body, status) in [
        (json!({"id": id, "name": "other"}), 400),
        (json!({"id": "0", "name": "t"}), 409),
        (json!({"id": id, "name": "t"}), 200),
        (json!({"id": id, "name": "t"}), 404),
    ] {
        assert_eq!(
            change(&rig, "DELETE topics/t", &body).status,
            status,
            "{body}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_is_described_and_its_offsets_are_reset() {
    let rig = populated_rig().await;
    let client = rig.client().await;
    let options = GroupOptions::new("billing")
        .topic("orders")
        .offset_reset(OffsetReset::Earliest);
    let mut consumer = client.group_consumer(options).await.unwrap();
    for _ in 0..10 {
        consumer.next().await.unwrap();
    }
    consumer.commit().await.unwrap();
    let group = get(&rig, "group?id=billing");
    assert_eq!(group["members"].as_array().unwrap().len(), 1);
    assert_eq!(group["sentence"], "It keeps up.");
    assert_eq!(group["offsets"].as_array().unwrap().len(), 2);
    let to = json!({"topic": "orders", "to": "earliest"});
    let rejected = change(&rig, "POST group/reset?id=billing", &to);
    assert_eq!(
        (rejected.status, &rejected.json()["error"]["code"]),
        (409, &json!("NON_EMPTY_GROUP"))
    );
    consumer.close().await.unwrap();

    let plan = change(&rig, "POST group/reset?id=billing&plan", &to).json();
    assert_eq!(plan["done"], false);
    let rows = plan["rows"].as_array().unwrap();
    let first = rows.iter().filter(|row| row["next"]["key"] == "user-0");
    assert_eq!((rows.len(), first.count()), (2, 1));
    let without = change(&rig, "POST group/reset?id=billing", &to);
    assert_eq!(without.status, 409);
    let to = json!({"topic": "orders", "to": "earliest", "plan": plan["plan"]});
    let done = change(&rig, "POST group/reset?id=billing", &to);
    assert_eq!((done.status, &done.json()["done"]), (200, &json!(true)));
    let groups = get(&rig, "groups");
    let row = &groups["groups"][0];
    assert_eq!(
        (&row["group"], &row["lag"], &row["members"]),
        (&json!("billing"), &json!(10), &json!(0))
    );
    assert_eq!(get(&rig, "topics/orders")["groups"], json!(["billing"]));
    // The plan was based on the group's previous offsets.
    assert_eq!(change(&rig, "POST group/reset?id=billing", &to).status, 409);
    assert_eq!(
        change(&rig, "DELETE group?id=billing", &json!({})).status,
        200
    );
    assert_eq!(
        call(&rig, "GET /api/v1/group?id=billing", "", "").status,
        404
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_search_reports_its_hits_and_its_completion() {
    let rig = populated_rig().await;
    let response = call(
        &rig,
        "GET /api/v1/topics/orders/search?q=value.id%3C2",
        "",
        "",
    );
    assert_eq!(response.header("content-type"), Some("text/event-stream"));
    let text = String::from_utf8(response.body).unwrap();
    assert_eq!(text.matches("event: hit\n").count(), 2, "{text}");
    let end = text.split("event: end\ndata: ").nth(1).unwrap();
    let end: Value = serde_json::from_str(end.lines().next().unwrap()).unwrap();
    assert_eq!(
        end,
        json!({"why": "all", "cursor": null, "records": 10, "held_back": 0, "undecoded": 0, "undecoded_why": null})
    );
    let invalid = call(&rig, "GET /api/v1/topics/orders/search?q=%22", "", "");
    assert_eq!(invalid.status, 400);
}

/// Follows the topic `orders`, and returns the lines of the response.
fn follow(rig: &Rig, headers: &str) -> impl Iterator<Item = String> + use<> {
    let mut stream = TcpStream::connect(rig.broker().http().unwrap()).unwrap();
    stream
        .set_read_timeout(Some(Duration::from_secs(60)))
        .unwrap();
    let line = "GET /api/v1/topics/orders/follow HTTP/1.1";
    write!(stream, "{line}\r\nhost: localhost\r\n{headers}\r\n").unwrap();
    BufReader::new(stream).lines().map(Result::unwrap)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follow_includes_added_partitions() {
    let rig = populated_rig().await;
    let mut lines = follow(&rig, "").take(60);
    assert!(lines.any(|it| it == "event: progress"));
    let altered = json!({"id": get(&rig, "topics/orders")["id"], "partitions": 3});
    assert_eq!(change(&rig, "PATCH topics/orders", &altered).status, 200);
    let record = json!({"partition": 2, "value": "in a new partition"});
    let produced = change(&rig, "POST topics/orders/records", &record);
    assert_eq!(produced.json()["partition"], 2);
    assert!(lines.any(|it| it.contains("in a new partition")));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_partition_does_not_stop_following() {
    let rig = populated_rig().await;
    let lines = follow(&rig, "last-event-id: f0:0,1:99\r\n");
    // `*` means that the failed partition continues at its end.
    let mut expected = vec!["event: hit", "event: error", "\"missing\":", ",*"];
    for line in lines.take(500) {
        expected.retain(|it| !line.contains(it));
        if expected.is_empty() {
            return;
        }
    }
    panic!("{expected:?} did not appear");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn following_delivers_new_records() {
    let rig = populated_rig().await;
    let mut stream = TcpStream::connect(rig.broker().http().unwrap()).unwrap();
    let request = "GET /api/v1/topics/orders/follow?q=key:new HTTP/1.1\r\nhost: localhost\r\n\r\n";
    stream.write_all(request.as_bytes()).unwrap();
    let mut head = [0; 12];
    stream.read_exact(&mut head).unwrap();
    assert_eq!(&head, b"HTTP/1.1 200");
    let client = rig.client().await;
    let sender = producer(&client, "orders").await;
    let mut text = String::new();
    let mut bytes = [0; 4096];
    stream
        .set_read_timeout(Some(Duration::from_millis(200)))
        .unwrap();
    // The tail starts after an initial scan that is not signalled, so produce until a record
    // appears.
    while !text.contains("event: hit") {
        for key in ["old", "new"] {
            let record = ProducerRecord::new("v").with_key(key);
            sender.send(record).await.unwrap().await.unwrap();
        }
        if let Ok(read) = stream.read(&mut bytes) {
            text += &String::from_utf8_lossy(&bytes[..read]);
        }
    }
    assert!(
        text.contains("\"key\":\"new\"") && !text.contains("\"key\":\"old\""),
        "{text}"
    );
}

#[test]
fn cross_origin_requests_are_rejected() {
    let rig = Rig::start();
    let topic = json!({"name": "t"}).to_string();
    let port = rig.broker().http().unwrap().port();
    for (line, headers, status) in [
        ("GET /api/v1/cluster", "host: evil.example.com\r\n", 421),
        ("GET /ui/", "host: evil.example.com\r\n", 421),
        (
            "POST /api/v1/topics",
            "content-type: text/plain\r\nx-millrace: 1\r\n",
            415,
        ),
        (
            "POST /api/v1/topics",
            "content-type: application/json\r\n",
            403,
        ),
        ("PUT /api/v1/topics", MUTATION_HEADERS, 405),
        ("POST /api/v1/cluster", MUTATION_HEADERS, 405),
        ("GET /api/v1/else", "", 404),
        ("POST /metrics", MUTATION_HEADERS, 405),
    ] {
        let response = call(&rig, line, headers, &topic);
        assert_eq!(response.status, status, "{line} {headers}");
    }
    let foreign = format!("{MUTATION_HEADERS}origin: http://evil.example.com\r\n");
    assert_eq!(
        call(&rig, "POST /api/v1/topics", &foreign, &topic).status,
        403
    );
    let forwarded = format!("{MUTATION_HEADERS}x-forwarded-for: 10.0.0.1\r\n");
    assert_eq!(
        call(&rig, "POST /api/v1/topics", &forwarded, &topic).status,
        403
    );
    let long = "x".repeat((64 << 10) + 1);
    let response = call(&rig, "POST /api/v1/topics", MUTATION_HEADERS, &long);
    assert_eq!(
        (response.status, &response.json()["error"]["again"]),
        (413, &json!(false))
    );
    assert_eq!(
        call(&rig, "POST /api/v1/topics", MUTATION_HEADERS, "{").status,
        400
    );
    assert_eq!(get(&rig, "topics")["total"], 0);
    let same_origin =
        format!("{MUTATION_HEADERS}host: 127.0.0.1:{port}\r\norigin: http://127.0.0.1:{port}\r\n");
    assert_eq!(
        call(&rig, "POST /api/v1/topics", &same_origin, &topic).status,
        200
    );
}

#[test]
fn a_browser_gets_the_console_at_any_path() {
    let rig = Rig::start();
    let browser = "accept: text/html,*/*;q=0.8\r\n";
    let first = call(&rig, "GET /", browser, "");
    assert_eq!((first.status, first.header("location")), (302, Some("ui/")));
    let page = call(&rig, "GET /ui/topics/orders", browser, "");
    let text = String::from_utf8(page.body.clone()).unwrap();
    assert!(text.contains("<base href=\"../\">"), "{text}");
    let policy = page.header("content-security-policy").unwrap();
    assert!(policy.starts_with("default-src 'none'; script-src 'self';"));
    assert_eq!(page.header("x-content-type-options"), Some("nosniff"));
    let conditional = format!("if-none-match: {}\r\n", page.header("etag").unwrap());
    let revalidated = call(&rig, "GET /ui/topics/orders", &conditional, "");
    assert_eq!((revalidated.status, revalidated.body.len()), (304, 0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_console_requires_login_on_a_secured_cluster() {
    let rig = populated_rig().await;
    let client = rig.client().await;
    client
        .create_user("admin", stored_passwords("admin"), false)
        .await
        .unwrap();
    let session = get(&rig, "session");
    assert_eq!(
        (&session["logins"], &session["may_change"]),
        (&json!(true), &json!(false))
    );
    assert_eq!(call(&rig, "GET /api/v1/topics", "", "").status, 401);
    assert_eq!(call(&rig, "GET /ui/", "", "").status, 200);
    let wrong_password = json!({"user": "admin", "password": "wrong"});
    let wrong_password = change(&rig, "POST session", &wrong_password);
    assert_eq!(
        (
            wrong_password.status,
            wrong_password.header("www-authenticate")
        ),
        (401, Some("Session"))
    );
    let login = json!({"user": "admin", "password": password_of("admin")});
    let login = change(&rig, "POST session", &login);
    assert_eq!(
        (login.status, &login.json()["user"]),
        (200, &json!("admin"))
    );
    let cookie = login.header("set-cookie").unwrap();
    assert!(cookie.contains("; HttpOnly; SameSite=Strict"), "{cookie}");
    let cookie = format!("cookie: other=1; {}\r\n", cookie.split(';').next().unwrap());
    assert_eq!(
        call(&rig, "GET /api/v1/topics", &cookie, "").json()["total"],
        2
    );
    let with_cookie = format!("{MUTATION_HEADERS}{cookie}");
    let topic = json!({"name": "t"}).to_string();
    assert_eq!(
        call(&rig, "POST /api/v1/topics", &with_cookie, &topic).status,
        200
    );
    // A user without permissions can neither see nor change anything.
    let admin = connect_as(&rig, "admin").await;
    admin
        .create_user("alice", stored_passwords("alice"), false)
        .await
        .unwrap();
    let alice = BASE64_STANDARD.encode(format!("alice:{}", password_of("alice")));
    let alice = format!("{MUTATION_HEADERS}authorization: Basic {alice}\r\n");
    for (line, status) in [
        ("GET /api/v1/topics", 200),
        ("GET /api/v1/groups", 200),
        ("GET /api/v1/cluster", 403),
        ("GET /api/v1/slow", 403),
        ("GET /api/v1/history", 403),
        ("GET /api/v1/history/lag", 403),
        ("GET /api/v1/topics/orders", 403),
        ("GET /api/v1/topics/orders/records", 403),
        ("GET /api/v1/topics/orders/records/0/0/value", 403),
        ("GET /api/v1/topics/orders/search", 403),
        ("POST /api/v1/topics", 403),
        ("GET /api/v1/session", 200),
    ] {
        let body = if line.starts_with("POST") {
            r#"{"name":"u"}"#
        } else {
            ""
        };
        let response = call(&rig, line, &alice, body);
        assert_eq!(response.status, status, "{line}");
    }
    assert_eq!(
        call(&rig, "GET /api/v1/topics", &alice, "").json()["total"],
        0
    );
    call(&rig, "DELETE /api/v1/session", &with_cookie, "");
    assert_eq!(call(&rig, "GET /api/v1/topics", &cookie, "").status, 401);
}
