//! Tests the audit log of authentications, denials and changes.

use millrace_client::{
    Client, CommitOffset, CommittedOffset, ConnectOptions, Credentials, TopicPartitions,
};
use millrace_model::Offset;
use serde_json::{Value, json};

use crate::logins::{connect_as, options_of, stored_passwords};
use crate::rig::{Rig, log_of};

/// The documentation of the audit file.
const PAGE: &str = include_str!("../../../../docs/security.md");

fn has_entry(lines: &[Value], expected: &Value) -> bool {
    let expected = expected.as_object().unwrap();
    let is_match = |line: &Value| expected.iter().all(|(name, value)| line[name] == *value);
    lines.iter().any(is_match)
}

async fn delete_records_and_offsets(client: &Client) {
    let log = log_of(client, "t", 0).await;
    client
        .delete_records(log, Some(Offset::ZERO))
        .await
        .unwrap();
    let committed = CommittedOffset {
        offset: Offset::ZERO,
        leader_epoch: None,
        metadata: String::new(),
    };
    let offset = CommitOffset {
        topic: "t".to_owned(),
        partition: 0,
        committed,
    };
    client.reset_group_offsets("g", vec![offset]).await.unwrap();
    let partitions = TopicPartitions {
        topic: "t".to_owned(),
        partitions: vec![0],
    };
    client
        .delete_group_offsets("g", vec![partitions])
        .await
        .unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_file_records_logins_denials_and_changes() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("audit");
    let mut rig = Rig::start_with(|config| config.audit_file.0 = Some(file.clone()));
    let local = rig.client().await;
    local.create_topic("t", Some(1), &[]).await.unwrap();
    delete_records_and_offsets(&local).await;
    local
        .create_user("admin", stored_passwords("admin"), false)
        .await
        .unwrap();
    let admin = connect_as(&rig, "admin").await;
    admin
        .create_user("alice", stored_passwords("alice"), false)
        .await
        .unwrap();
    let with_client_id = ConnectOptions {
        client_id: Some("app".to_owned()),
        ..options_of(&rig, "alice")
    };
    let alice = Client::connect(with_client_id).await.unwrap();
    alice.create_topic("u", Some(1), &[]).await.unwrap_err();
    let wrong_password = ConnectOptions {
        credentials: Some(Credentials::new("alice", "guessed")),
        ..rig.options()
    };
    Client::connect(wrong_password).await.unwrap_err();
    rig.shut_down();
    let text = std::fs::read_to_string(&file).unwrap();
    let lines = text.lines().map(|line| serde_json::from_str(line).unwrap());
    let lines: Vec<Value> = lines.collect();
    for expected in [
        json!({"event": "change", "operation": "Delete", "resource": "partition", "name": "t-0: request for records before 0"}),
        json!({"event": "change", "operation": "Delete", "resource": "group", "name": "g: offsets"}),
        json!({"event": "change", "principal": "User:ANONYMOUS", "operation": "Create", "resource": "topic", "name": "t"}),
        json!({"event": "change", "principal": "User:ANONYMOUS", "operation": "Create", "resource": "rule"}),
        json!({"event": "change", "principal": "User:admin", "operation": "Alter", "resource": "user", "name": "alice"}),
        json!({"event": "login", "principal": "User:alice", "mechanism": "SCRAM-SHA-512", "decision": "allowed"}),
        json!({"event": "login", "principal": "User:alice", "decision": "denied", "reason": "the password is wrong"}),
        json!({
            "event": "refusal", "principal": "User:alice", "address": "127.0.0.1", "protocol": "native", "client_id": "app",
            "operation": "Create", "resource": "topic", "name": "u", "decision": "denied",
            "rule": "no rule for the resource allows it",
        }),
    ] {
        assert!(
            has_entry(&lines, &expected),
            "{expected} is missing in\n{text}"
        );
    }
    for line in &lines {
        for (field, _) in line.as_object().unwrap() {
            assert!(
                PAGE.contains(&format!("| `{field}` |")),
                "{field} is not described"
            );
        }
    }
    assert!(!text.contains("guessed") && !text.contains("p\u{e4}ss"));
}
