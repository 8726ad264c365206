//! Tests the user and ACL commands of `millctl` against a real broker.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use millrace_testkit::poll::eventually;
use serde_json::Value;

use crate::support::TestBroker;

fn text(bytes: Vec<u8>) -> String {
    String::from_utf8(bytes).unwrap()
}

#[test]
fn a_cluster_is_secured_and_access_is_recovered_without_passwords() {
    let mut broker = TestBroker::start();
    let path = tempfile::tempdir().unwrap();
    let file = |name: &str| path.path().join(name).to_str().unwrap().to_owned();
    let (admin, alice) = (file("admin"), file("alice"));
    broker.ok(&["topic", "create", "orders"], b"");
    assert_eq!(
        broker.ok(&["user", "create", "admin", "--save", &admin], b""),
        b""
    );
    let saved = fs::read_to_string(&admin).unwrap();
    assert!(
        saved.starts_with("admin:") && saved.len() == 39,
        "{}",
        saved.len()
    );
    let as_admin = |args: &[&'static str]| {
        let credentials = ["--credentials", &admin];
        text(broker.ok(&[args, &credentials].concat(), b""))
    };
    let password = broker.ok(&["user", "create", "alice", "--json"], b"");
    let password: Value = serde_json::from_slice(&password).unwrap();
    let password = password["password"].as_str().unwrap().to_owned();
    fs::write(&alice, format!("alice:{password}\n")).unwrap();
    let as_alice = ["--credentials", &alice];
    let produce = [&["produce", "orders"], &as_alice[..]].concat();
    // Other users may have read the password.
    fs::set_permissions(&alice, fs::Permissions::from_mode(0o644)).unwrap();
    let rejected = broker.fails(2, &produce, b"x\n");
    assert!(
        rejected.contains("chmod 600") && !rejected.contains(&password),
        "{rejected}"
    );
    fs::set_permissions(&alice, fs::Permissions::from_mode(0o600)).unwrap();
    broker.fails(3, &produce, b"x\n");

    let explain = ["acl", "explain", "alice", "write", "topic:orders"];
    let reason = as_admin(&explain);
    let command = reason
        .lines()
        .find_map(|line| line.strip_prefix("to change this, run: millctl "));
    let command: Vec<&str> = command.unwrap().split(' ').collect();
    assert_eq!(command, ["acl", "add", "alice", "write", "topic:orders"]);
    broker.ok(&command, b"");
    broker.ok(&produce, b"x\n");
    assert!(
        as_admin(&explain).starts_with(
            "alice may write topic:orders: the ACL `alice write topic:orders` applies"
        )
    );
    assert!(as_admin(&["acl", "list", "--user", "alice"]).contains("topic:orders"));
    let create = [&["user", "create", "eve"], &as_alice[..]].concat();
    assert!(
        broker
            .fails(5, &create, b"")
            .contains("User:alice is not authorized")
    );
    as_admin(&["acl", "remove", "alice", "write", "topic:orders"]);
    broker.fails(3, &produce, b"x\n");
    // A list contains only what the user may see, and notes this.
    let listed = broker.run(&[&["topic", "list"], &as_alice[..]].concat(), b"");
    let stderr = text(listed.stderr);
    assert!(
        listed.status.success() && stderr.contains("none that this user may see"),
        "{stderr}"
    );
    let users = as_admin(&["user", "list"]);
    assert!(users.contains("SCRAM-SHA-256, SCRAM-SHA-512"), "{users}");
    broker.ok(
        &["user", "password", "alice", "--password-file", "-"],
        b"chosen\n",
    );
    assert!(
        broker
            .fails(5, &produce, b"x\n")
            .contains("SASL_AUTHENTICATION_FAILED")
    );
    as_admin(&["user", "delete", "alice"]);
    assert!(
        broker
            .fails(3, &["user", "delete", "alice"], b"")
            .contains("alice")
    );

    let data = broker.data_dir().to_str().unwrap().to_owned();
    let reset = ["user", "reset", "carol", "--data-dir", &data];
    assert!(broker.fails(1, &reset, b"").contains("stop it first"));
    broker.stop();
    let password = text(broker.ok(&reset, b""));
    broker.restart();
    eventually("the reset", || {
        !broker.data_dir().join("reset.user").exists()
    });
    let mut millctl = broker.millctl(&["user", "list"]);
    millctl.env("MILLRACE_USER", "carol");
    millctl.env("MILLRACE_PASSWORD", password.trim());
    let listed = millctl.output().unwrap();
    assert!(text(listed.stdout).contains("carol"));
}

#[test]
fn removing_all_acls_of_a_user_obeys_the_host() {
    let broker = TestBroker::start();
    let run = |line: &str| broker.ok(&line.split(' ').collect::<Vec<_>>(), b"");
    let hosts = || -> Vec<String> {
        let rows: Vec<Value> = serde_json::from_slice(&run("acl list --json")).unwrap();
        let host = |row: &Value| row["host"].as_str().unwrap().to_owned();
        let mut hosts: Vec<String> = rows.iter().map(host).collect();
        hosts.sort();
        hosts
    };
    run("acl add alice read topic:orders");
    run("acl add alice read,write topic:orders --host 10.0.0.1");
    run("acl add alice read topic:orders --host 10.0.0.2");
    run("acl add alice read topic:orders --host 10.0.0.3");

    run("acl remove alice --all --host 10.0.0.1");
    assert_eq!(hosts(), ["*", "10.0.0.2", "10.0.0.3"]);
    run("acl remove alice --all --host *");
    assert_eq!(hosts(), ["10.0.0.2", "10.0.0.3"]);
    run("acl remove alice --all");
    assert!(hosts().is_empty());
}
