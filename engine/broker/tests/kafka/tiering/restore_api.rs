//! HTTP requests and waits for the tests of restores.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use serde_json::{Value, json};

use super::*;

/// Sends a request such as `GET storage/topics`. Returns the body or the error message.
pub(super) fn api(rig: &Rig, request: &str, body: &str) -> Result<Value, String> {
    let mut stream = TcpStream::connect(rig.broker().http().unwrap()).unwrap();
    let ((method, path), len) = (request.split_once(' ').unwrap(), body.len());
    let request = format!(
        "{method} /api/v1/{path} HTTP/1.1\r\nhost: localhost\r\ncontent-type: application/json\r\nx-millrace: 1\r\n\
         content-length: {len}\r\nconnection: close\r\n\r\n{body}"
    );
    stream.write_all(request.as_bytes()).unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    let body: Value = serde_json::from_str(response.split_once("\r\n\r\n").unwrap().1).unwrap();
    let error = body["error"]["message"].as_str().map(str::to_owned);
    error.map_or(Ok(body), Err)
}

/// Restores a `topic` or a `cluster`, and returns the final report.
pub(super) fn restore(rig: &Rig, kind: &str, body: &Value) -> Result<Value, String> {
    let mut report = api(
        rig,
        &format!("POST storage/restore-{kind}"),
        &body.to_string(),
    )?;
    while report["state"] == "running" {
        report = api(
            rig,
            &format!("GET storage/restore?job={}", report["job"]),
            "",
        )?;
    }
    Ok(report)
}

#[track_caller]
pub(super) fn assert_rejected(rig: &Rig, kind: &str, body: &Value, reason: &str) {
    let message = restore(rig, kind, body).unwrap_err();
    assert!(message.contains(reason), "{message}");
}

pub(super) fn topic_id(rig: &Rig, topic: &str) -> String {
    let topic = api(rig, &format!("GET topics/{topic}"), "").unwrap();
    topic["id"].as_str().unwrap().to_owned()
}

pub(super) fn delete(rig: &Rig, topic: &str) {
    let body = json!({"id": topic_id(rig, topic), "name": topic});
    api(rig, &format!("DELETE topics/{topic}"), &body.to_string()).unwrap();
}

/// Returns a topic's entry in the listing of the store, or null.
pub(super) fn stored_topic(rig: &Rig, id: &str) -> Value {
    let listing = api(rig, "GET storage/topics", "").unwrap();
    let mut topics = listing["topics"].as_array().unwrap().iter();
    topics
        .find(|it| it["id"] == id)
        .cloned()
        .unwrap_or_default()
}

/// Creates a topic whose one partition has `count` uploaded records, and returns its ID.
pub(super) fn uploaded_topic(rig: &Rig, topic: &str, count: u64) -> String {
    let mut kafka = connect(rig);
    create(&mut kafka, topic, 1, &[]);
    fill(&mut kafka, topic, 0, 0..count);
    wait_uploaded(&mut kafka, topic, 0);
    topic_id(rig, topic)
}

/// Returns the keys and contents of the objects whose key contains `part`.
pub(super) fn objects(store: &Store, part: &str) -> Vec<(String, Vec<u8>)> {
    let keys = store.keys().into_iter().filter(|key| key.contains(part));
    keys.filter_map(|key| {
        fs::read(store.path().join(&key))
            .ok()
            .map(|bytes| (key, bytes))
    })
    .collect()
}

/// Waits until one of these [`objects`] contains `text`.
pub(super) fn wait_stored(store: &Store, part: &str, text: &str) {
    eventually(text, || {
        objects(store, part)
            .iter()
            .any(|(_, bytes)| String::from_utf8_lossy(bytes).contains(text))
    });
}
